//! A client that returns replies as they were sent.

use std::io;

use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};

pub const PASSWORD: &str = "secret";

pub struct Client<S>(BufReader<S>);

impl<S: AsyncRead + AsyncWrite + Unpin> Client<S> {
    pub async fn login(stream: S) -> io::Result<Self> {
        let mut client = Self(BufReader::new(stream));
        match client.try_call(&format!("AUTH app {PASSWORD}")).await? {
            reply if reply == "+OK" => Ok(client),
            reply => Err(io::Error::other(reply)),
        }
    }

    /// Words are separated by spaces. In a word, `^` stands for a space.
    pub async fn send(&mut self, command: &str) -> io::Result<()> {
        self.send_all(&[command]).await
    }

    /// In one write.
    pub async fn send_all(&mut self, commands: &[&str]) -> io::Result<()> {
        let word = |word: &str| format!("${}\r\n{}\r\n", word.len(), word.replace('^', " "));
        let encode = |command: &&str| {
            let words: Vec<String> = command.split(' ').map(word).collect();
            format!("*{}\r\n{}", words.len(), words.concat())
        };
        self.0.write_all(commands.iter().map(encode).collect::<String>().as_bytes()).await
    }

    /// The elements of the next reply, separated by spaces. Strings have no length prefix.
    pub async fn reply(&mut self) -> io::Result<String> {
        let (mut elements, mut missing) = (Vec::new(), 1);
        while missing > 0 {
            let mut line = Vec::new();
            self.0.read_until(b'\n', &mut line).await?;
            let line = line.strip_suffix(b"\r\n").ok_or(io::ErrorKind::UnexpectedEof)?;
            let mut element = String::from_utf8_lossy(line).into_owned();
            match (line[0], element[1..].parse::<usize>()) {
                (b'*', Ok(count)) => missing += count,
                (b'$', Ok(length)) => {
                    let mut bytes = vec![0; length + 2];
                    self.0.read_exact(&mut bytes).await?;
                    element = bytes[..length].escape_ascii().to_string();
                }
                _ => {}
            }
            elements.push(element);
            missing -= 1;
        }
        Ok(elements.join(" "))
    }

    pub async fn try_call(&mut self, command: &str) -> io::Result<String> {
        self.send(command).await?;
        self.reply().await
    }

    pub async fn call(&mut self, command: &str) -> String {
        self.try_call(command).await.unwrap()
    }

    pub async fn pipeline(&mut self, commands: &[String]) {
        for command in commands {
            self.send(command).await.unwrap();
        }
        for _ in commands {
            self.reply().await.unwrap();
        }
    }

    /// Every key of two databases, in an encoding that is independent of the log's.
    pub async fn dump(&mut self) -> Vec<String> {
        let script = "local^keys,^all^=^redis.call('KEYS',^'*'),^{}^table.sort(keys)^\
            for^_,^key^in^ipairs(keys)^do^local^at^=^redis.call('PEXPIRETIME',^key)^\
            if^at^<^0^or^at^>^4e12^then^all[#all+1]^=^{key,^at,^redis.call('DUMP',^key)}^end^end^\
            return^all";
        let mut dump = Vec::new();
        for database in [1, 0] {
            self.call(&format!("SELECT {database}")).await;
            let keys = self.call(&format!("EVAL {script} 0")).await;
            assert!(keys.starts_with('*'), "{keys}");
            dump.push(keys);
        }
        dump
    }
}
