-- Makes the globals that scripts see, from Lua's own and from the libraries in Rust.
--
-- Scripts of all users share a state, so none may leave anything behind. Every table that they can reach is
-- sealed: an empty stand-in whose metatable reads from the real one and refuses to write.
local lua, natives, null = ...

local error, type, tostring = lua.error, lua.type, lua.tostring
local next, pairs, pcall = lua.next, lua.pairs, lua.pcall
local rawget, rawset, setmetatable = lua.rawget, lua.rawset, lua.setmetatable
local READONLY = "Attempt to modify a readonly table"

-- Lua makes these where nobody catches a lack of memory, unless they are there already.
local messages = {
  "C stack overflow", "cannot resume non-suspended coroutine", "error in error handling",
}

local contents = { [{}] = messages }
local function refuse() error(READONLY, 2) end
-- What getmetatable shows of a sealed table.
local facade = {}
local function seal(real, standin)
  local metatable = { __index = real, __newindex = refuse, __metatable = facade }
  standin = setmetatable(standin or {}, metatable)
  contents[standin] = real
  return standin, metatable
end
seal({ __index = facade }, facade)

local function strict(real)
  return setmetatable(real, { __index = function(_, name)
    error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
  end })
end

local function merge(target, source)
  for name, value in pairs(source) do target[name] = value end
  return target
end

local globals = {}
for _, name in pairs {
  "_VERSION", "assert", "error", "gcinfo", "getmetatable", "ipairs", "rawequal", "select", "tonumber",
  "tostring", "type", "xpcall",
} do globals[name] = lua[name] end

local base = natives.base
globals.unpack, globals.loadstring, globals.collectgarbage = base.unpack, base.loadstring, base.collectgarbage

local function sealed_next(t, key) return next(contents[t] or t, key) end
globals.next = sealed_next
function globals.pairs(t)
  if contents[t] then return sealed_next, t, nil end
  if type(t) ~= "table" then error("bad argument #1 to 'pairs' (table expected, got " .. type(t) .. ")", 2) end
  return next, t, nil
end
function globals.rawget(t, key) return rawget(contents[t] or t, key) end
function globals.rawset(t, key, value)
  if contents[t] then error(READONLY, 2) end
  return rawset(t, key, value)
end
function globals.setmetatable(t, metatable)
  if contents[t] then error(READONLY, 2) end
  return setmetatable(t, metatable)
end

-- The error of a command is caught as its text.
local function caught(ok, ...)
  if not ok and type((...)) == "table" and type(rawget((...), "err")) == "string" then
    return false, rawget((...), "err")
  end
  return ok, ...
end
function globals.pcall(...) return caught(pcall(...)) end

-- All pieces are read first: a reader that ran within the compiler could collect what that still needs.
local concat = natives.table.concat
function globals.load(reader, name)
  local pieces = {}
  for piece in reader do
    if piece == "" then break end
    pieces[#pieces + 1] = piece
  end
  return base.loadstring(concat(pieces), name or "=(load)")
end

-- Loops of C pass no hook unless they call Lua.
local sort = lua.table.sort
local function ascending(a, b) return a < b end
local table = merge({ getn = lua.table.getn, maxn = lua.table.maxn }, natives.table)
function table.sort(t, less)
  return sort(t, less and function(a, b) return less(a, b) end or ascending)
end
function table.foreach(t, visit)
  for key, value in sealed_next, t do
    local result = visit(key, value)
    if result ~= nil then return result end
  end
end
function table.foreachi(t, visit)
  for index = 1, #t do
    local result = visit(index, rawget(t, index))
    if result ~= nil then return result end
  end
end

local coroutine, hasten = lua.coroutine, base.hasten
for _, name in pairs { "create", "wrap" } do
  local make = coroutine[name]
  coroutine[name] = function(body) return make(body, hasten()) end
end

local string, step = merge(lua.string, natives.string), natives.string.step
string.step = nil
function string.gmatch(text, pattern)
  local position = step(text, pattern)
  local function found(after, ...)
    position = after or position
    return ...
  end
  return function() return found(step(text, pattern, position)) end
end
string.gfind = string.gmatch
for _, name in pairs { "char", "format" } do
  local original, weigh = string[name], base.weigh
  string[name] = function(...) weigh(...) return original(...) end
end
lua.getmetatable("").__metatable = seal { __index = seal(string) }

local constants = {
  LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
  REDIS_VERSION = "7.2.4", REDIS_VERSION_NUM = 0x070204, SERVER_NAME = "ringlane",
}
local redis = merge(merge(natives.redis, constants), {
  REPL_NONE = 0, REPL_AOF = 1, REPL_SLAVE = 2, REPL_REPLICA = 2, REPL_ALL = 3,
  replicate_commands = function() return true end,
  breakpoint = function() return false end,
  debug = function() end,
})
local cjson = merge(natives.cjson, { null = null, new = function() return globals.cjson end })

for name, library in pairs {
  bit = natives.bit, cjson = cjson, cmsgpack = natives.cmsgpack, coroutine = coroutine,
  math = merge(lua.math, natives.math), os = natives.os, redis = redis, string = string,
  struct = natives.struct, table = table,
} do globals[name] = seal(library) end
globals.server = globals.redis

local sealed, metatable = seal(strict(globals))
globals._G = sealed

-- A library is loaded once on each core, so all it can do meanwhile is to register its functions.
local registrar = seal(strict(merge(merge(natives.loading, constants), { log = redis.log })))
local loading = strict { redis = registrar, server = registrar }

return {
  globals,
  contents,
  function(t, key) return t[key] end,
  function(is_loading) metatable.__index = is_loading and loading or globals end,
  sealed = sealed,
}
