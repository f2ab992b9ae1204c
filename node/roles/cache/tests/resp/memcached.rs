//! The same requests go to memcached and to this server: the replies must be the same.

use std::net::{TcpListener, TcpStream};
use std::process::{Child, Command};

use crate::support::{Client, eventually, server};

/// Requests end with `|`. `~` is the line break before a value.
const REQUESTS: &str = "
set a 5 0 2~10|set a x 0 2~10|set a x 0 2 noreply~10|set a 0 x 2~10|set a 0 0 x~10|set a 0 0 -1|
set a 0 0 1~abc|set a 0 0 1 noreply~abc|set a 0 0 2 foo~10|set a 0 0 2 foo bar~10|set a 0 0|
set a 0 0 noreply|set a 00 +0 02~10|set a -1 0 1~x|cas a 0 0 1 x~1|cas a 0 0 1~1|
cas a 0 0 1 99999 noreply~1|cas a 0 0 1 0~1|get noreply|set noreply 0 0 1~x|get a noreply|gets|get|
gat 0|gat x a|gat 0 a noreply|gat|delete noreply|delete a 0|delete a 0 noreply|delete a 1|
delete a 1 noreply|delete a noreply|delete a noreply 0|delete a 0 0|delete a 0 0 0|delete|
delete a 00|set a 0 0 1~x|incr a 1|incr a 1 noreply|incr a x|incr a x noreply|incr a noreply|
incr a 1 x|incr a 1 x y|incr a|incr b -1|incr b +1|set a 0 0 2~11|decr a 1|get a|set a 0 0 0~|
incr a 1|touch a x|touch a x noreply|touch a 0 noreply|touch a 0 x|touch a|touch a noreply|
touch a 0|touch a -1|get a|flush_all 0|flush_all noreply|flush_all 0 noreply|flush_all x|
flush_all x noreply|flush_all -1|flush_all 0 0|flush_all 0 0 0|flush_all noreply x|verbosity|
verbosity 0|verbosity 0 noreply|verbosity noreply|verbosity x|verbosity 0 1 2|version x|
version noreply|foo noreply|mn x|ms a 2 T100 F3~10|mg a u v|mg a Pfoo Lbar v|mg a v v|mg a s k k|
mg a z|mg a I|mg a F1 v|mg a C99999 v|mg a D1 J1 MS v|mg a t T30 t|mg a t T30|mg a T50 t|mg a q v|
mg a q|mg b q|mg b s t f k O1 c v|mg a O123456789012345678901234567890123|
mg a O1234567890123456789012345678901|mg a vx|mg a Tx|mg a T|mg a Nx|mg a Rx|mg a Cx|mg a Fx|
mg a Dx|mg a Jx|mg a M|mg a MSS|mg !! b|mg a 1|ms v 1~x|mg a v|ms a 1~y|mg a v|mg a v|ms|ms a|
ms a x|ms a -1|ms a 1 z~x|ms a 1 v s t f h l~x|ms a 1 Pa Lb~x|ms a 1 q q~x|ms a 1 Fx~x|ms a 1 Tx~x|
ms a 1 Cx~x|ms a 1 Ma~x|ms a 1 Ms~x|ms a 1 MA C99999~x|ms a 1 MR C99999~x|ms a 1 ME C99999~x|
ms n 1 ME C99999~x|ms m 1 MA N30~x|ms a 1 ME q~x|ms a 1 ME c~x|ms a 1~xyz|ms a 1 q~xyz|ms a 1 C0~x|
ms a 1 T-1~x|mg a v|ms m 1 MA C99999~x|ms m 1 MR C99999~x|ms a 1 F4294967295~x|mg a f|md|md b q|
md a C99999 q|md a z|md a v t|md a q k|md a Tx|md a Cx|md a q q|md b k O1 Pa|ma|ma b q|ma b z|
ma b Dx|ma b D-1|ma b Jx|ma b Nx|ma b N0 v|ma b q v|ma b q|ma b C99999 v k|
ma b D18446744073709551615 v|ma b s f v|ma b Md v|ma b M+ v|ma b M- v|ma c N30 J5 t v|ma c t T90 v|
ma c T60 t|ms d 1~x|ma d|ma d q|ma b v v|ma e N30 T60 t|ma b MII|ms a 1 T100~x|mz a|
";

struct Memcached(Child);

impl Drop for Memcached {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn start() -> (Memcached, Client) {
    let address = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let process = Command::new("memcached")
        .args(["-u", "nobody", "-t", "1", "-l", "127.0.0.1", "-p", &address.port().to_string()])
        .spawn()
        .expect("memcached is installed by scripts/ci/install-test-tools.sh");
    let memcached = Memcached(process);
    eventually("memcached listens", || TcpStream::connect(address).is_ok());
    (memcached, Client::stranger(address))
}

/// The words of everything that a request returns.
fn exchange(client: &mut Client, request: &str) -> Vec<String> {
    client.raw(format!("{}\r\nget none\r\nmn\r\n", request.replace('~', "\r\n")).as_bytes());
    let mut reply = String::new();
    while !reply.ends_with("END\r\nMN\r\n") {
        reply += &client.read(1);
    }
    // The TTLs are multiples of ten, of which some seconds may have passed.
    let word = |word: &str| match word.strip_prefix('t').map(str::parse::<u32>) {
        Some(Ok(ttl)) => format!("t{}", ttl.next_multiple_of(10)),
        _ => word.to_owned(),
    };
    reply.split(' ').flat_map(|part| part.split('\r')).map(word).collect()
}

#[test]
fn replies_are_those_of_memcached() {
    let (server, (_memcached, mut theirs)) = (server(), start());
    let mut ours = Client::stranger(server.memcached_address());
    exchange(&mut ours, "set login 0 0 13~photos secret");
    let mut differences = Vec::new();
    for request in REQUESTS.replace('\n', "").split_terminator('|') {
        let (expected, found) = (exchange(&mut theirs, request), exchange(&mut ours, request));
        if expected != found {
            differences.push(format!("{request}: {expected:?} but {found:?}"));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
fn a_long_pipeline_without_replies_is_executed_to_its_end() {
    let server = server();
    let mut client = Client::stranger(server.memcached_address());
    exchange(&mut client, "set login 0 0 13~photos secret~set n 0 0 1~0");
    let reply = exchange(&mut client, &format!("{}incr n 1", "incr n 1 noreply~".repeat(2000)));
    assert_eq!(reply[0], "2001");
}
