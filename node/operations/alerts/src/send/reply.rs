//! Parses the replies of an SMTP server (RFC 5321, 4.2).

const MAX_REPLY_BYTES: usize = 16 << 10;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Reply {
    pub code: u16,
    /// The text of each line, without the code.
    pub lines: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ReplyError {
    #[error("it is not SMTP")]
    Malformed,
    #[error("it is too long")]
    TooLong,
    /// Data after the reply to `STARTTLS` could be an injection.
    #[error("unexpected data follows it")]
    Trailing,
}

impl Reply {
    /// Parses exactly one reply. Returns `None` if it is incomplete.
    ///
    /// # Errors
    /// See [`ReplyError`].
    pub fn parse(bytes: &[u8]) -> Result<Option<Self>, ReplyError> {
        if bytes.len() > MAX_REPLY_BYTES {
            return Err(ReplyError::TooLong);
        }
        let (mut lines, mut parsed) = (Vec::new(), 0);
        for line in bytes.split_inclusive(|byte| *byte == b'\n').filter(|it| it.ends_with(b"\n")) {
            parsed += line.len();
            let (digits, rest) =
                line.trim_ascii_end().split_at_checked(3).ok_or(ReplyError::Malformed)?;
            if !digits.iter().all(u8::is_ascii_digit) || !bytes.starts_with(digits) {
                return Err(ReplyError::Malformed);
            }
            lines.push(String::from_utf8_lossy(rest.get(1..).unwrap_or_default()).into_owned());
            match rest.first() {
                Some(b'-') => {}
                Some(b' ') | None if parsed < bytes.len() => return Err(ReplyError::Trailing),
                Some(b' ') | None => {
                    let code = digits.iter().fold(0, |code, it| code * 10 + u16::from(it - b'0'));
                    return Ok(Some(Self { code, lines }));
                }
                Some(_) => return Err(ReplyError::Malformed),
            }
        }
        Ok(None)
    }

    /// Whether this reply to `EHLO` lists an extension, with a parameter if one is given.
    pub fn offers(&self, extension: &str, parameter: Option<&str>) -> bool {
        self.lines.iter().skip(1).any(|line| {
            let mut words = line.split([' ', '=']);
            words.next().is_some_and(|word| word.eq_ignore_ascii_case(extension))
                && parameter.is_none_or(|wanted| words.any(|it| it.eq_ignore_ascii_case(wanted)))
        })
    }
}
