//! Redis's `AUTH` and `HELLO`.

use std::io;

use tokio::io::AsyncWriteExt;

use super::{Credentials, Login, Stream, is_password, malformed, read_bytes, read_line};

const MAX_ARGUMENTS: usize = 16;

pub(super) async fn translate(
    client: &mut dyn Stream,
    server: &mut dyn Stream,
    declared: &Login,
    actual: &Credentials<'_>,
) -> io::Result<()> {
    let login = [b"AUTH", actual.app.as_bytes(), actual.password.as_bytes()];
    if declared.password.is_none() {
        server.write_all(&encode(&login)).await?;
        return (read_line(server).await? == b"+OK").then_some(()).ok_or_else(malformed);
    }
    loop {
        let command = read_command(client).await?;
        let words = Vec::from_iter(command.iter().map(Vec::as_slice));
        let is = |word: &[u8], name: &str| word.eq_ignore_ascii_case(name.as_bytes());
        let (before, user, password, after) = match words[..] {
            [name, password] if is(name, "AUTH") => (&[][..], &b"default"[..], password, &[][..]),
            [name, user, password] if is(name, "AUTH") => (&[][..], user, password, &[][..]),
            [name, _, option, user, password, ..] if is(name, "HELLO") && is(option, "AUTH") => {
                (&words[..2], user, password, &words[5..])
            }
            _ => {
                client.write_all(b"-NOAUTH Authentication required.\r\n").await?;
                continue;
            }
        };
        if user == b"default" && is_password(declared, password) {
            return server.write_all(&encode(&[before, &login, after].concat())).await;
        }
        client
            .write_all(b"-WRONGPASS invalid username-password pair or user is disabled.\r\n")
            .await?;
    }
}

async fn read_command(client: &mut dyn Stream) -> io::Result<Vec<Vec<u8>>> {
    let number = |line: &[u8]| str::from_utf8(line.get(1..)?).ok()?.parse::<usize>().ok();
    let (line, mut words) = (read_line(client).await?, Vec::new());
    if !line.starts_with(b"*") {
        return Ok(line.split(|byte| *byte == b' ').map(<[u8]>::to_vec).collect());
    }
    for _ in 0..number(&line).filter(|count| *count <= MAX_ARGUMENTS).ok_or_else(malformed)? {
        let length = number(&read_line(client).await?).ok_or_else(malformed)?;
        words.push(read_bytes(client, length).await?);
        read_line(client).await?;
    }
    Ok(words)
}

fn encode(words: &[&[u8]]) -> Vec<u8> {
    let bulk = |word: &&[u8]| [format!("${}\r\n", word.len()).as_bytes(), word, b"\r\n"].concat();
    format!("*{}\r\n", words.len()).bytes().chain(words.iter().flat_map(bulk)).collect()
}
