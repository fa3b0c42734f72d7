//! A script that returns the content of any key as comparable text.

use super::Words;

/// Describes a key; nil if it is missing. It leaves out what depends on the time of a write or on the
/// layout in memory. Every generated expiry time is 4e12 ms, or relative to the time of its write.
const DESCRIBE: &str = "local key, call = KEYS[1], redis.call
local function expiry(at)
    if at > 3.9e12 and at < 4e12 then return 'shifted' end
    return at > 0 and at < 4e12 and 'relative' or at
end
local function sorted(list) table.sort(list) return list end
local read = {}
function read.string()
    local length = call('STRLEN', key)
    return {length, call(length > 60 and 'DIGEST' or 'GET', key)}
end
function read.list() return call('LRANGE', key, 0, -1) end
function read.set() return sorted(call('SMEMBERS', key)) end
function read.zset() return call('ZRANGE', key, 0, -1, 'WITHSCORES') end
function read.hash()
    local fields = sorted(call('HKEYS', key))
    for at, field in ipairs(fields) do
        local ends = call('HPEXPIRETIME', key, 'FIELDS', 1, field)[1]
        fields[at] = {field, call('HGET', key, field), expiry(ends)}
    end
    return fields
end
function read.stream()
    local info, all = call('XINFO', 'STREAM', key), {call('XRANGE', key, '-', '+')}
    for at = 1, #info, 2 do
        if info[at]:find('%-id$') or info[at] == 'entries-added' then all[#all + 1] = info[at + 1] end
    end
    for _, group in ipairs(call('XINFO', 'GROUPS', key)) do
        local pending, consumers = call('XPENDING', key, group[2], '-', '+', 100), {}
        for _, entry in ipairs(pending) do table.remove(entry, 3) end
        for at, it in ipairs(call('XINFO', 'CONSUMERS', key, group[2])) do consumers[at] = it[2] end
        all[#all + 1] = {group, pending, consumers}
    end
    return all
end
read['ReJSON-RL'] = function()
    local text = call('JSON.GET', key)
    return #text > 600 and redis.sha1hex(text) or text
end
read['MBbloom--'] = function() return {call('BF.INFO', key), redis.sha1hex(call('DUMP', key))} end
local kind = call('TYPE', key).ok
return read[kind] and cjson.encode{kind, expiry(call('PEXPIRETIME', key)), read[kind]()}";

/// The command that describes `key`.
pub fn describe(key: &str) -> Words {
    ["EVAL_RO", DESCRIBE, "1", key].map(Vec::from).into()
}
