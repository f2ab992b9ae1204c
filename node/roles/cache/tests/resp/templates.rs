//! Commands with places for words that change, for the comparison with Redis.
//!
//! `s`, `h`, `l`, `t`, `z` stand for keys that mostly have a text, a hash, a list, a set and a
//! sorted set, `v` for a value, `y` for a key of a sorted set with equal
//! scores, `m` for a member, `n` for a whole number, `e` for one that is not over
//! soon, `f` for another one,
//! `b` and `x` for ends of ranges by score and by name. `r`, `p`, `g` and `o` are keys of a stream, a
//! HyperLogLog, a geospatial index and a list or set of numbers. `i` and `I` are IDs of stream
//! entries, `j` the end of a range of IDs, `G` a group, `c` a consumer, `d` a coordinate,
//! `k` a distance, `u` its unit, and `S` and `H` are patterns of SORT. `q` is the key of a list
//! and never of a set.

pub const TEMPLATES: &str = r#"
SET $s $v
SET $s $v
SET $s $v EX 1000
SET $s $v PXAT 99999999999999
SET $s $v NX
SET $s $v XX GET
SET $s $v NX GET
SET $s $v KEEPTTL
SET $s $v EX $e
GET $s
GET $s
GETSET $s $v
GETDEL $s
GETEX $s
GETEX $s PERSIST
GETEX $s EXAT 99999999999
SETNX $s $v
SETEX $s 1000 $v
PSETEX $s $e $v
MGET $s $s $h $s
MSET $s $v $s $v
MSETNX $s $v $s $v
APPEND $s $v
STRLEN $s
GETRANGE $s $n $n
SUBSTR $s $n $n
SETRANGE $s $n $v
INCR $s
DECR $s
INCRBY $s $n
DECRBY $s $n
INCRBYFLOAT $s $f
SETBIT $s $n 1
SETBIT $s $n 0
GETBIT $s $n
BITCOUNT $s
BITCOUNT $s $n $n
BITCOUNT $s $n $n BIT
BITPOS $s 1
BITPOS $s 0
BITPOS $s 1 $n
BITPOS $s 0 $n $n
BITPOS $s 1 $n $n BIT
BITFIELD $s GET u8 0 GET i5 #2 GET i64 3
BITFIELD $s SET u8 $n 255 SET i7 3 $n GET u63 0
BITFIELD $s INCRBY i5 100 $n INCRBY u2 100 1
BITFIELD $s OVERFLOW SAT INCRBY u4 #3 9 SET u4 0 $n OVERFLOW FAIL INCRBY u4 #3 9 INCRBY i4 0 -5
BITFIELD $s OVERFLOW $m SET i64 9 9223372036854775807 INCRBY i64 9 1
BITFIELD $s SET i64 9 9223372036854775807 OVERFLOW SAT INCRBY i64 9 1 OVERFLOW WRAP INCRBY i64 9 1
BITFIELD $s GET u64 0
BITFIELD $s
BITFIELD_RO $s GET u8 4 GET i8 4
BITFIELD_RO $s SET u8 4 4
BITOP AND $s $s $s
BITOP OR $s $s $s $s
BITOP XOR $s $s $s
BITOP NOT $s $s
DEL $s
DEL $h $l
DEL $t $z
UNLINK $s $s
EXISTS $s $s $h $l
TOUCH $s $t
TYPE $s
TYPE $z
EXPIRE $s 1000
EXPIRE $s $e
EXPIRE $h 1000 NX
EXPIRE $h 2000 XX
EXPIREAT $h 99999999990 GT
EXPIRE $h 500 LT
EXPIRE $h 500 NX GT
EXPIREAT $s 99999999999
PEXPIREAT $s 99999999999999
PEXPIRE $l 100000
EXPIRETIME $s
PERSIST $s
TTL $l
RENAME $s $s
RENAMENX $s $s
RENAME $l $l
COPY $s $s
COPY $z $z REPLACE
MOVE $s 1
KEYS *
KEYS [a-s]*
DBSIZE
RANDOMKEY extra extra
OBJECT ENCODING $s
OBJECT NOTHING
ZADD $y 0 $m 0 $m 0 $m
HSET $h $m $v
HSET $h $m $v $m $v
HMSET $h $m $v
HSETNX $h $m $v
HGET $h $m
HMGET $h $m $m $m
HDEL $h $m $m
HEXISTS $h $m
HLEN $h
HSTRLEN $h $m
HGETALL $h
HKEYS $h
HVALS $h
HINCRBY $h $m $n
HINCRBYFLOAT $h $m $f
HRANDFIELD $h 100 WITHVALUES
HSCAN $h 0
HSCAN $h 0 MATCH a*
LPUSH $l $m $m $m
RPUSH $l $m $m
LPUSHX $l $m
RPUSHX $l $m
LPOP $l
RPOP $l
LPOP $l $n
RPOP $l 2
LLEN $l
LINDEX $l $n
LSET $l $n $m
LRANGE $l $n $n
LRANGE $l 0 -1
LTRIM $l $n $n
LREM $l $n $m
LINSERT $l BEFORE $m $m
LINSERT $l AFTER $m $m
LPOS $l $m
LPOS $l $m RANK $n
LPOS $l $m RANK $n COUNT $n MAXLEN $n
LPOS $l $m COUNT 0
LMOVE $l $l LEFT RIGHT
LMOVE $l $l RIGHT LEFT
RPOPLPUSH $l $l
LMPOP 2 $l $l LEFT
LMPOP 2 $l $l RIGHT COUNT $n
LMPOP $n $l LEFT
BLPOP $l $l 0.001
BRPOP $l $l 0.001
BRPOPLPUSH $l $l 0.001
BLMOVE $l $l LEFT LEFT 0.001
BLMPOP 0.001 2 $l $l LEFT
SADD $t $m $m $m
SREM $t $m $m
SCARD $t
SISMEMBER $t $m
SMISMEMBER $t $m $m
SMEMBERS $t
SMOVE $t $t $m
SUNION $t $t
SINTER $t $t
SINTER $t $t $t
SDIFF $t $t
SUNIONSTORE $t $t $t
SINTERSTORE $t $t $t
SDIFFSTORE $t $t $t
SINTERCARD 2 $t $t
SINTERCARD 2 $t $t LIMIT $n
SINTERCARD $n $t
SRANDMEMBER $t 100
SSCAN $t 0
ZADD $z $f $m
ZADD $z $n $m $n $m
ZADD $z NX $n $m
ZADD $z XX CH $n $m
ZADD $z GT CH $n $m
ZADD $z LT $n $m
ZADD $z INCR $n $m
ZADD $z XX INCR $n $m
ZADD $z NX XX $n $m
ZADD $z GT LT $n $m
ZINCRBY $z $f $m
ZREM $z $m $m
ZCARD $z
ZSCORE $z $m
ZMSCORE $z $m $m
ZRANK $z $m
ZREVRANK $z $m
ZCOUNT $z $b $b
ZLEXCOUNT $y $x $x
ZRANGE $z $n $n
ZRANGE $z 0 -1 WITHSCORES
ZRANGE $z $n $n REV WITHSCORES
ZRANGE $z $b $b BYSCORE
ZRANGE $z $b $b BYSCORE REV LIMIT $n $n
ZRANGE $y $x $x BYLEX
ZRANGE $y $x $x BYLEX LIMIT $n $n
ZRANGE $z $n $n LIMIT 0 1
ZRANGESTORE $z $z $n $n
ZRANGESTORE $z $z $b $b BYSCORE
ZREVRANGE $z $n $n WITHSCORES
ZRANGEBYSCORE $z $b $b WITHSCORES
ZRANGEBYSCORE $z $b $b LIMIT $n $n
ZREVRANGEBYSCORE $z $b $b
ZRANGEBYLEX $y $x $x
ZREVRANGEBYLEX $y $x $x
ZREMRANGEBYRANK $z $n $n
ZREMRANGEBYSCORE $z $b $b
ZREMRANGEBYLEX $y $x $x
ZPOPMIN $z
ZPOPMAX $z
ZPOPMIN $z 2
ZPOPMAX $z $n
ZMPOP 2 $z $z MIN
ZMPOP 1 $z MAX COUNT 2
BZPOPMIN $z $z 0.001
BZPOPMAX $z $z 0.001
BZMPOP 0.001 1 $z MIN
ZUNION 2 $z $z
ZUNION 2 $z $t WITHSCORES
ZUNION 2 $z $z WEIGHTS $f $n AGGREGATE MAX WITHSCORES
ZINTER 2 $z $z WITHSCORES
ZINTER 2 $z $z AGGREGATE MIN WITHSCORES
ZDIFF 2 $z $z WITHSCORES
ZUNIONSTORE $z 2 $z $z
ZINTERSTORE $z 2 $z $t
ZDIFFSTORE $z 2 $z $z
ZINTERCARD 2 $z $z LIMIT $n
ZINTERCARD $n $z
ZRANDMEMBER $z 100
ZSCAN $z 0
PING
PING $v
ECHO $v
SELECT $n
SELECT 0
SELECT 0
SELECT 0
MULTI
EXEC
EXEC
DISCARD
WATCH $s $h
UNWATCH
FLUSHDB
NOTHING $v $v
COMMAND GETKEYS MSET a b c d
COMMAND GETKEYS ZUNIONSTORE a 2 b c
CLIENT GETNAME
EVAL return{KEYS[1],ARGV[1],1,3.7,true,false,'x'} 1 $s $v
EVAL return(redis.call('GET',KEYS[1])) 1 $s
EVAL return(redis.call('SET',KEYS[1],ARGV[1])) 1 $s $v
EVAL return(redis.call('LRANGE',KEYS[1],0,-1)) 1 $l
EVAL return(redis.call('ZRANGE',KEYS[1],0,-1,'WITHSCORES')) 1 $z
EVAL return(redis.pcall('INCR',KEYS[1])) 1 $h
EVAL return(redis.call('HGET',KEYS[1],ARGV[1])) 1 $h $m
EVAL return{1,{2,{ok='fine'}},nil,4} 0
EVAL return(redis.error_reply('ODD')) 0
EVAL return(cjson.encode({1,2.5,ARGV[1],true,{a={}},cjson.null,0.1,1/3,1e20})) 0 $v
EVAL return(cjson.encode({[1]='a',[3]='b'})) 0
EVAL return(cjson.encode({[-1]='a'})) 0
EVAL return(cjson.encode({['x"\n/']=ARGV[1]})) 0 $v
EVAL local--[[]]t=cjson.decode(ARGV[1]or'{}')return{t.a,(t.b)and(t.b[2]),t.c==cjson.null} 0 {"a":"é","b":[1,2.9],"c":null}
EVAL return(cjson.decode(cjson.encode({ARGV[1],7}))) 0 $v
EVAL return({pcall(cjson.encode,{[100]=1})})[1] 0
EVAL return({pcall(cjson.decode,'{')})[1] 0
EVAL return({pcall(cjson.encode,type)})[1] 0
EVAL return({pcall(cjson.encode,redis)})[1] 0
EVAL return{bit.tobit(tonumber(ARGV[1])or(7)),bit.bnot(7),bit.band(12,10,-1),bit.bor(1,2),bit.bxor(5,1),bit.tohex(255,-4),bit.tohex(-1),bit.tohex(255,2.5)} 0 $f
EVAL return{bit.lshift(1,31),bit.rshift(-1,4),bit.arshift(-16,34),bit.rol(3000000000,5),bit.ror(1,1),bit.bswap(0x12345678),bit.tobit(4294967297.5)} 0
EVAL return({pcall(bit.band)})[1] 0
EVAL return(struct.pack('>bhlIi3f!4xdsc0c2',1,-2,3,4,-5,1.5,2.25,'ab',ARGV[1]or'q','xyz')) 0 $v
EVAL return({pcall(struct.pack,ARGV[1],1,2)})[1] 0 $v
EVAL return{struct.unpack('<BbHhi3I3','\255\254\129\130\131\132\133\134\135\136\137\138')} 0
EVAL return{struct.unpack('>i2!8sc1',ARGV[1]..'\0efgh',2)} 0 abcd
EVAL return{struct.unpack('bc0s',struct.pack('bc0s',3,'xyz','more'))} 0
EVAL return{struct.size('!8bdi3hl'),struct.size('>c5x'),#struct.pack('!4bi4bi2',1,2,3,4)} 0
EVAL return(cmsgpack.pack({1,-1,200,-200,70000,-70000,5000000000,-5000000000,1.5,0.1,true,false,ARGV[1],{},{a={1}}})) 0 $v
EVAL return(cmsgpack.pack({[1]='a',[3]='b'},nil,string.rep('x',40),string.rep('y',300))) 0
EVAL return{cmsgpack.unpack(cmsgpack.pack(1,'two',{3,4},ARGV[1],2.9,-7))} 0 $v
EVAL return{cmsgpack.unpack_one(cmsgpack.pack(1,2,3))} 0
EVAL return{cmsgpack.unpack_one(cmsgpack.pack(1,2,3),2)} 0
EVAL return{cmsgpack.unpack_limit(cmsgpack.pack(1,2,3),2,1)} 0
EVAL return{cmsgpack.unpack_limit(cmsgpack.pack(1,2,3),0)} 0
EVAL return({pcall(cmsgpack.unpack,'\147')})[1] 0
EVAL local--[[]]t={}for--[[]]i=1,20--[[]]do--[[]]t={t}end--[[]]return(cmsgpack.pack(t)) 0
EVAL return(1) $n $s
EVALSHA 0000000000000000000000000000000000000000 0
EVAL_RO return(redis.call('GET',KEYS[1])) 1 $s
EVAL_RO return(redis.pcall('SET',KEYS[1],'x')) 1 $s
EVAL_RO return(redis.pcall('PUBLISH','a','x')) 0
EVALSHA 930269f31393d0be681588b6ab08dccee7d6bb67 1 $s
SCRIPT EXISTS 930269f31393d0be681588b6ab08dccee7d6bb67
SCRIPT LOAD return(1)
EVALSHA_RO e0e1f9fabfc9d4800c877a703b823ac0578ff8db 0
SCRIPT EXISTS e0e1f9fabfc9d4800c877a703b823ac0578ff8db 0
CLIENT SETNAME $m
PUBLISH $m $v
SPUBLISH $m $v
PUBSUB NUMPAT
PUBSUB NUMSUB $m
CONFIG GET databases
CONFIG NOTHING
"#;

/// Commands of streams. No reply may depend on the time.
pub const STREAMS: &str = r#"
XADD $r $i $m $v
XADD $r $I $m $v
XADD $r $I $m $v $m $v
XADD $r $I a $v
XADD $r $I a $v
XADD $r NOMKSTREAM MAXLEN $n $I $m $v
XADD $r MINID = $i $I $m $v
XADD $r MAXLEN ~ 5 LIMIT $n $I $m $v
XADD $r LIMIT $n $I $m $v
XTRIM $r MAXLEN $n
XTRIM $r MAXLEN ~ $n
XTRIM $r MINID $i
XTRIM $r MAXLEN 1 MINID 1
XTRIM $r MAXLEN 1 LIMIT $n
XDEL $r $i $i
XLEN $r
XRANGE $r $j $j
XRANGE $r - + COUNT $n
XREVRANGE $r $j $j COUNT 2
XSETID $r $i
XSETID $r $i ENTRIESADDED $n MAXDELETEDID $i
XREAD STREAMS $r $j
XREAD COUNT $n STREAMS $r $r $i $
XREAD BLOCK 1 STREAMS $r $i
XREAD BLOCK $m NOACK STREAMS $r >
XGROUP CREATE $r $G $i
XGROUP CREATE $r $G 0 MKSTREAM
XGROUP CREATE $r $G 0 MKSTREAM
XGROUP CREATE $r $G $ MKSTREAM ENTRIESREAD $n
XGROUP SETID $r $G $j
XGROUP SETID $r $G 0 ENTRIESREAD $n
XGROUP DESTROY $r $m
XGROUP DESTROY $r $G
XGROUP CREATECONSUMER $r $G $c
XGROUP DELCONSUMER $r $G $c
XREADGROUP GROUP $G $c STREAMS $r >
XREADGROUP GROUP $G $c COUNT 2 STREAMS $r >
XREADGROUP GROUP $G $c COUNT 1 STREAMS $r $r > >
XREADGROUP GROUP $G $c NOACK BLOCK 1 STREAMS $r >
XREADGROUP GROUP $G $c COUNT $n STREAMS $r $i
XREADGROUP GROUP $G $c STREAMS $r 0
XREADGROUP GROUP $G $c STREAMS $r $
XACK $r $G $i $i
XPENDING $r $G
XPENDING $r $G - + 10
XPENDING $r $G $j $j $n $c
XPENDING $r $G IDLE 5000000 - + 10
XCLAIM $r $G $c 0 $i $i $i
XCLAIM $r $G $c 5000000 $i $i JUSTID
XCLAIM $r $G $c 0 $i $i IDLE 9000000 RETRYCOUNT $n
XCLAIM $r $G $c 0 $i $i FORCE JUSTID TIME 1 LASTID $i
XAUTOCLAIM $r $G $c 0 $j COUNT $n
XAUTOCLAIM $r $G $c 5000000 0 JUSTID
XAUTOCLAIM $r $G $c 0 0
XINFO STREAM $r
XINFO STREAM $r FULL
XINFO STREAM $r FULL COUNT $n
XINFO GROUPS $r
XINFO CONSUMERS $r $G
TYPE $r
OBJECT ENCODING $r
COPY $r $r REPLACE
DEL $r
DEL $r
COMMAND GETKEYS XREAD COUNT 1 STREAMS a b 0 0
COMMAND GETKEYS XREADGROUP GROUP streams streams STREAMS a >
EVAL return(redis.call('XREVRANGE',KEYS[1],'+','-')) 1 $r
EVAL return(redis.call('XADD',KEYS[1],'MAXLEN','~',100,ARGV[1]or'0','a','b')) 1 $r $I
"#;

/// Commands of HyperLogLogs and geospatial indexes, SORT and LCS.
pub const DERIVED: &str = r#"
PFADD $p $m $v $n
PFADD $p
PFCOUNT $p
PFCOUNT $p $p
PFMERGE $p $p $p
PFMERGE $p
DEL $p $g $o $q
ZADD $y 0 $m
GEOADD $g $d $d $m
GEOADD $g $d $d $m $d $d $m
GEOADD $g NX CH $d $d $m
GEOADD $g XX CH $d $d $m
GEOADD $g XX NX $d $d $m
GEOPOS $g $m $m
GEOHASH $g $m $m
GEODIST $g $m $m
GEODIST $g $m $m $u
GEOSEARCH $g FROMLONLAT $d $d BYRADIUS $k $u WITHDIST WITHCOORD WITHHASH
GEOSEARCH $g FROMMEMBER $m BYBOX $k $k $u ASC WITHDIST
GEOSEARCH $g FROMLONLAT $d $d BYBOX $k $k km COUNT 100 ANY
GEOSEARCH $g FROMMEMBER $m FROMLONLAT 0 0 BYRADIUS 1 m
GEOSEARCH $g FROMMEMBER $m ASC DESC ANY WITHHASH
GEOSEARCHSTORE $g $g FROMLONLAT $d $d BYRADIUS $k km
GEORADIUS $g $d $d $k $u WITHDIST DESC
GEORADIUS $g $d $d $k km STORE $g
GEORADIUS $g $d $d $k km STORE $g WITHDIST
GEORADIUS_RO $g $d $d $k km WITHCOORD
GEORADIUS_RO $g $d $d $k km STORE $g
GEORADIUSBYMEMBER $g $m $k $u
GEORADIUSBYMEMBER_RO $g $m $k km WITHHASH
ZRANGE $g 0 -1 WITHSCORES
RPUSH $o $n 2 10
SADD $o 3 1 20
SORT $o
SORT $o DESC LIMIT $n $n
SORT $l ALPHA
SORT $t ALPHA DESC
SORT $y BY nosort DESC LIMIT $n $n
RPUSH $q $m $m
SORT $q BY nosort DESC GET # GET nothing
SORT $l ALPHA STORE $l
SORT $t BY nosort STORE $l
SORT_RO $o LIMIT 1 2 ALPHA
SORT_RO $o STORE $l
SORT $o BY $S GET $S GET #
SORT $o GET $H STORE $l
COMMAND GETKEYS GEORADIUS a 1 2 3 m STORE b
LCS $s $s
LCS $s $s LEN
LCS $s $s IDX WITHMATCHLEN
LCS $s $s IDX MINMATCHLEN $n
LCS $s $s IDX LEN
RESTORE $s $n $v
RESTORE $s 0 $v REPLACE IDLETIME $n
RESTORE $s 0 $v FREQ $n IDLETIME 1
"#;

/// Commands that are right only while one node has all keys.
pub const ON_ONE_NODE: &str = r#"
EVAL return(redis.call('GET',ARGV[1]or'k')) 0 $s
EVAL return(redis.call('SET',KEYS[1]..'x',1)) 1 $s
EVAL return(redis.call('DBSIZE')) 0
SCRIPT FLUSH
HELLO 2
HELLO 3
"#;
