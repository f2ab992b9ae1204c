//! Random commands that change every type in every way.

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

/// `$s`, `$h`, `$l`, `$t`, `$z` and `$x` are keys that mostly have one type, and `$k` is any key.
/// `$m` is a member, `$v` a short or long value, `$n` a small number and `$i` a stream ID.
const TEMPLATES: &str = "\
SET $s $v|SET $s $v PX 1|SET $s $v PXAT 5000000000000|SET $s $v KEEPTTL|SET $s $v PXAT 5
APPEND $s $v|SETRANGE $s $n $m|SETRANGE $s 6000 $m|SETBIT $s $n 1|INCR $s|INCRBYFLOAT $s 0.1
GETDEL $s|GETEX $s PERSIST|BITOP XOR $s $s $s|BITFIELD $s INCRBY i5 100 $n|PFADD p $m $n
DEL $k|PEXPIRE $k 1|PEXPIREAT $k 5000000000001|PERSIST $k|RENAME $k $k|COPY $k $k REPLACE|MOVE $k 1
HSET $h $m $v $m $n|HSET $h $m $n|HDEL $h $m|HINCRBY $h $m $n|HSETNX $h $m $v
LPUSH $l $m $m $m|RPUSH $l $m $v|LPOP $l|RPOP $l 2|LSET $l $n $m|LTRIM $l $n $n|LREM $l $n $m
LINSERT $l AFTER $m $m|LMOVE $l $l LEFT RIGHT|BLMOVE $l $l RIGHT LEFT 0.001|SORT $l ALPHA STORE $l
SADD $t $m $m $m|SREM $t $m|SPOP $t|SPOP $t 2|SMOVE $t $t $m|SUNIONSTORE $t $t $t
ZADD $z $n $m -inf $m|ZADD $z 0.1 $m|ZINCRBY $z $n $m|ZREM $z $m|ZPOPMIN $z|ZREMRANGEBYRANK $z $n $n
ZUNIONSTORE $z 2 $z $t|GEOADD $z 13.3 $n $m
XADD $x * $m $v|XADD $x $i f $m|XADD $x 1-* f $m|XADD $x MAXLEN 5 1-* f v|XDEL $x $i|XTRIM $x MINID $i
XSETID $x $i|XGROUP CREATE $x g 0 MKSTREAM|XGROUP CREATE $x $m $|XGROUP SETID $x g $i
XGROUP DESTROY $x $m|XGROUP CREATECONSUMER $x g $m|XGROUP DELCONSUMER $x g $m
XREADGROUP GROUP g $m COUNT 2 STREAMS $x >|XREADGROUP GROUP g $m STREAMS $x 0|XACK $x g $i
XCLAIM $x g $m 0 $i FORCE|XAUTOCLAIM $x g $m 0 0 COUNT 2
EVAL redis.call('RPUSH',KEYS[1],redis.call('TIME')[2],math.random(99))^error('late') 1 $l
EVAL for^i=1,200^do^redis.call('SADD',KEYS[1],i)^redis.call('HSET',KEYS[2],i,i)^end 2 $t $h";

pub fn random(random: &mut StdRng, count: usize) -> Vec<String> {
    let templates: Vec<&str> = TEMPLATES.split(['\n', '|']).collect();
    let mut commands = Vec::new();
    while commands.len() < count {
        match random.random_range(0..1000) {
            0 => commands.push("FLUSHALL".to_owned()),
            1 => commands.push("FLUSHDB".to_owned()),
            2..30 => {
                let body = self::random(random, 3).into_iter().filter(|it| it.contains(' '));
                commands.extend(["MULTI".to_owned()].into_iter().chain(body));
                commands.push("EXEC".to_owned());
            }
            _ => {
                let words = templates.choose(random).unwrap().split(' ');
                commands.push(words.map(|word| expand(word, random)).collect::<Vec<_>>().join(" "));
            }
        }
    }
    commands
}

fn expand(word: &str, random: &mut StdRng) -> String {
    match word {
        "$k" => expand(["$s", "$h", "$l", "$t", "$z", "$x"].choose(random).unwrap(), random),
        "$s" | "$h" | "$l" | "$t" | "$z" | "$x" => {
            format!("{}{}", &word[1..], random.random_range(0..4))
        }
        "$m" => char::from(random.random_range(b'a'..=b'f')).to_string(),
        "$v" => expand("$m", random).repeat(*[1, 3, 9, 5000].choose(random).unwrap()),
        "$n" => random.random_range(-3..6).to_string(),
        "$i" => format!("1-{}", random.random_range(0..8)),
        _ => word.to_owned(),
    }
}
