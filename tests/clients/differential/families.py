"""The commands of the test by family, as templates of grammar.py.

The templates before the empty line of a family create data. A round starts with them, and repeats them more often.
"""

TTL = "EX seconds | PX millis | EXAT second | PXAT millisecond"
WHEN = "[NX | XX | GT | LT]"
FIELDS = "FIELDS {# member}"
SIDE = "(LEFT | RIGHT)"
SCAN = "cursor [MATCH pattern] [COUNT count]"
LIMIT = "[LIMIT skipped index]"
COMBINE = "{# scored} [WEIGHTS {= factor}] [AGGREGATE (SUM | MIN | MAX)]"
TRIM = "(MAXLEN ([=] count | ~ count [LIMIT count]) | MINID ([=] id | ~ id [LIMIT count]) | MAXLEN 9 LIMIT count)"
AREA = "(FROMMEMBER place | FROMLONLAT longitude latitude) (BYRADIUS distance unit | BYBOX distance distance unit)"
NEAREST = "[ASC | DESC] [COUNT count]"
DETAILS = "[ASC | DESC] [COUNT count [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH]"
# The order of equal weights is only defined for numbers, so ALPHA and BY do not come together.
SORT = "sortable [LIMIT index index] [{GET (lookup | #)}] [ASC | DESC] [ALPHA | BY lookup | BY nosort]"

TEXTS = {
    "strings": f"""
        SET string (value | number | number)

        SET string value [NX | XX | IFEQ value] [GET] [{TTL} | KEEPTTL]
        SET string value {{NX | XX | GET | KEEPTTL | EX seconds | PXAT millisecond}}
        (GET | GET | GETDEL | STRLEN | INCR | DECR | PEXPIRETIME) string
        (SETNX | GETSET | APPEND | APPEND | DELIFEQ) string value
        (SETEX string seconds | PSETEX string millis) value
        GETEX string [{TTL} | PERSIST]
        (GETRANGE | SUBSTR) string index index
        SETRANGE string offset value
        (INCRBY | DECRBY) string wide
        INCRBYFLOAT string float
        MGET {{! string | key}}
        (MSET | MSETNX) {{! string value}}
        MSETEX {{# string value}} [NX | XX] [{TTL} | KEEPTTL]
        LCS string string [LEN] [IDX] [MINMATCHLEN number] [WITHMATCHLEN]
    """,
    "bitmaps": """
        SETBIT string bitoffset bit
        SET string value

        GETBIT string bitoffset
        BITCOUNT string [index | index index [BYTE | BIT]]
        BITPOS string bit [index | index index [BYTE | BIT]]
        BITOP ((AND | OR | XOR) string {string} | NOT string string)
        BITFIELD string {GET width slot | (SET | INCRBY) width slot wide | OVERFLOW (WRAP | SAT | FAIL)}
        BITFIELD string OVERFLOW (WRAP | SAT | FAIL) {(SET | INCRBY) width slot wide}
        BITFIELD_RO string {GET width slot} [SET width slot wide]
    """,
    "hyperloglog": """
        PFADD hll {! member}

        PFADD hll
        PFCOUNT {hll}
        PFMERGE {hll}
        (GET | STRLEN | DEL) hll
    """,
    "lists": f"""
        (LPUSH | RPUSH) list {{! member}}

        (LPUSHX | RPUSHX) list {{member}}
        (LPOP | RPOP) list [count]
        LLEN list
        LINDEX list index
        (LRANGE | LRANGE | LTRIM) list index index
        (LSET | LREM) list index member
        LINSERT list (BEFORE | AFTER) member member
        LPOS list member [RANK index] [COUNT count] [MAXLEN count]
        (LMOVE list list {SIDE} {SIDE} | RPOPLPUSH list list)
        (BLMOVE list list {SIDE} {SIDE} | BRPOPLPUSH list list) timeout
        (LMPOP | BLMPOP timeout) {{# list}} {SIDE} [COUNT count]
        (BLPOP | BRPOP) {{list}} timeout
    """,
    "sets": f"""
        SADD set {{! member}}
        SADD set {{number}}

        (SREM | SMISMEMBER) set {{! member}}
        SISMEMBER set member
        (SCARD | SMEMBERS) set
        (SPOP | SRANDMEMBER) set [sample]
        SSCAN set {SCAN}
        SMOVE set set member
        (SINTER | SUNION | SDIFF) {{set}}
        (SINTERSTORE | SUNIONSTORE | SDIFFSTORE) set {{set}}
        SINTERCARD {{# set}} [LIMIT count]
    """,
    "hashes": f"""
        (HSET | HSET | HMSET) hash {{! member value}}

        HSETNX hash member value
        (HGET | HEXISTS | HSTRLEN) hash member
        (HMGET | HDEL) hash {{! member}}
        (HGETALL | HKEYS | HVALS | HLEN) hash
        HINCRBY hash member wide
        HINCRBYFLOAT hash member float
        HRANDFIELD hash [sample [WITHVALUES]]
        HSCAN hash {SCAN} [NOVALUES]
        (HEXPIRE hash seconds | HPEXPIRE hash millis) {WHEN} {FIELDS}
        (HEXPIREAT hash second | HPEXPIREAT hash millisecond) {WHEN} {FIELDS}
        (HTTL | HPTTL | HEXPIRETIME | HPEXPIRETIME) hash {FIELDS}
        (HPERSIST | HGETDEL) hash {FIELDS}
        HGETEX hash [{TTL} | PERSIST] {FIELDS}
        HSETEX hash [NX | XX] [FNX | FXX] [{TTL} | KEEPTTL] FIELDS {{# member value}}
    """,
    "zsets": f"""
        ZADD zset {{! score member}}
        ZADD lexset {{! 0 member}}

        ZADD zset [NX | XX] [GT | LT] [CH] ({{score member}} | INCR score member)
        ZINCRBY zset score member
        (ZREM | ZMSCORE) zset {{! member}}
        (ZCARD zset | ZSCORE zset member)
        (ZRANK | ZREVRANK) zset member [WITHSCORE]
        (ZCOUNT | ZREMRANGEBYSCORE) zset bound bound
        (ZRANGE | ZREVRANGE) zset index index [WITHSCORES]
        ZRANGE zset (index index | bound bound BYSCORE) [REV] {LIMIT} [WITHSCORES]
        (ZRANGEBYSCORE | ZREVRANGEBYSCORE) zset bound bound [WITHSCORES] {LIMIT}
        (ZLEXCOUNT | ZREMRANGEBYLEX) lexset name name
        (ZRANGEBYLEX lexset name name | ZREVRANGEBYLEX lexset name name | ZRANGE lexset name name BYLEX [REV]) {LIMIT}
        ZRANGESTORE zset (zset index index | zset bound bound BYSCORE {LIMIT} | lexset name name BYLEX {LIMIT}) [REV]
        ZREMRANGEBYRANK zset index index
        (ZPOPMIN | ZPOPMAX) zset [count]
        (ZMPOP | BZMPOP timeout) {{# zset}} (MIN | MAX) [COUNT count]
        (BZPOPMIN | BZPOPMAX) {{zset}} timeout
        (ZUNION | ZINTER) {COMBINE} [WITHSCORES]
        (ZUNIONSTORE | ZINTERSTORE) zset {COMBINE}
        (ZDIFF {{# scored}} [WITHSCORES] | ZDIFFSTORE zset {{# scored}} | ZINTERCARD {{# scored}} [LIMIT count])
        ZRANDMEMBER zset [sample [WITHSCORES]]
        ZSCAN zset {SCAN} [NOSCORES]
        (SADD set {{! member}} | SET text value)
    """,
    "geo": f"""
        GEOADD geoset {{! longitude latitude place}}

        GEOADD geoset [NX | XX] [CH] {{longitude latitude place}}
        (GEOPOS | GEOHASH) geoset {{place}}
        GEODIST geoset place place [unit]
        GEOSEARCH geoset {AREA} {DETAILS}
        GEOSEARCHSTORE zset geoset {AREA} {NEAREST} [STOREDIST]
        (GEORADIUS | GEORADIUS_RO) geoset longitude latitude distance unit {DETAILS}
        (GEORADIUSBYMEMBER | GEORADIUSBYMEMBER_RO) geoset place distance unit {DETAILS}
        (GEORADIUS geoset longitude latitude | GEORADIUSBYMEMBER geoset place) distance unit {NEAREST} STORE zset
        GEORADIUS geoset longitude latitude distance unit [WITHDIST] STOREDIST zset
        (ZREM geoset place | SET text value)
    """,
    "streams": f"""
        XADD stream newid {{member value}}
        XADD stream newid member value
        XGROUP CREATE stream group (0 | 0 | $ | id) [MKSTREAM] [ENTRIESREAD number]
        XREADGROUP GROUP group consumer [COUNT count] STREAMS stream >

        XADD stream [NOMKSTREAM] [{TRIM}] newid {{! member value}}
        XTRIM stream {TRIM}
        (XDEL stream | XACK stream group) {{! id}}
        XLEN stream
        (XRANGE stream start end | XREVRANGE stream end start) [COUNT count]
        XREAD [COUNT count] [BLOCK block] STREAMS {{stream}} {{= id | 0 | $ | +}}
        XREADGROUP GROUP group consumer [COUNT count] [BLOCK block] [NOACK] STREAMS {{stream}} {{= > | > | 0 | id}}
        XCLAIM stream group consumer idle {{! id}} [IDLE 7200000 | TIME 1000000000000] [FORCE] [JUSTID]
        XCLAIM stream group consumer idle {{id}} [RETRYCOUNT number] [FORCE] [LASTID id]
        XAUTOCLAIM stream group consumer idle start [COUNT count] [JUSTID]
        XPENDING stream group ([IDLE idle] start end count [consumer] | )
        XSETID stream id [ENTRIESADDED number] [MAXDELETEDID id]
        XGROUP SETID stream group (0 | $ | id) [ENTRIESREAD number]
        XGROUP (DESTROY stream group | (CREATECONSUMER | DELCONSUMER) stream group consumer)
        XINFO STREAM stream [FULL [COUNT count]]
        XINFO (GROUPS stream | CONSUMERS stream group)
    """,
    "sort": f"""
        (RPUSH list {{! number}} | SADD set {{! number}} | ZADD zset {{! score number}})
        (SET weight number | HSET record a number)

        SORT {SORT} [STORE list]
        SORT_RO {SORT}
        (RPUSH list {{! member}} | SADD set {{member}} | SET weight value)
    """,
    "keys": f"""
        (SET string value | RPUSH list {{! member}} | SADD set {{! member}} | HSET hash {{! member value}})
        (ZADD zset {{! score member}} | XADD stream newid member value)

        (DEL | UNLINK | EXISTS | TOUCH | WATCH) {{key}}
        (TYPE | DUMP | OBJECT ENCODING) key
        (RENAME | RENAMENX) key key
        COPY key key [DB database] [REPLACE]
        MOVE key database
        (KEYS pattern | DBSIZE | RANDOMKEY)
        SCAN {SCAN} [TYPE type]
        (DBSIZE | UNWATCH | SWAPDB database database | FLUSHDB [SYNC | ASYNC] | RESTORE key 0 value [REPLACE])
    """,
    "expiry": f"""
        (SET string value [{TTL}] | RPUSH list member | SADD set member | HSET hash member value)

        (EXPIRE key seconds | PEXPIRE key millis) {WHEN} [XX | GT]
        (EXPIREAT key second | PEXPIREAT key millisecond) {WHEN}
        (TTL | PTTL | EXPIRETIME | PEXPIRETIME | PERSIST) key
    """,
}


def templates(family: str) -> tuple[list[str], list[str]]:
    """The templates that create data, and the others."""
    creating, others = TEXTS[family].strip().split("\n\n")
    return creating.splitlines(), others.splitlines()
