//! Takes replies of other nodes apart, to pass them on or to make one out of several.

/// Where the reply ends that begins at `start`, if all of it has come. Nothing else but
/// replies comes from other nodes; what is none ends where its line does.
pub fn end(bytes: &[u8], start: usize) -> Option<usize> {
    let mut at = start;
    // Replies that are still to come, those within others included.
    let mut left = 1_usize;
    while left > 0 {
        let (kind, number, next) = head(bytes, at)?;
        left -= 1;
        at = next;
        match kind {
            b'$' | b'=' | b'!' => {
                if let Ok(length) = usize::try_from(number) {
                    at = at.checked_add(length)?.checked_add(2)?;
                    if bytes.len() < at {
                        return None;
                    }
                }
            }
            b'*' | b'~' | b'>' => left += usize::try_from(number).unwrap_or(0),
            b'%' => left += usize::try_from(number).unwrap_or(0) * 2,
            _ => {}
        }
    }
    Some(at)
}

/// The kind of a reply, its number, and what comes behind its line.
fn head(bytes: &[u8], start: usize) -> Option<(u8, i64, usize)> {
    let line = bytes.get(start..)?;
    let length = line.iter().position(|byte| *byte == b'\n')?;
    let number = line.get(1..length.checked_sub(1)?).and_then(super::number::integer);
    Some((line[0], number.unwrap_or(0), start + length + 1))
}

pub fn is_error(reply: &[u8]) -> bool {
    reply.first() == Some(&b'-')
}

/// Whether a reply is an array, and not the null array.
pub fn is_array(reply: &[u8]) -> bool {
    matches!(head(reply, 0), Some((b'*', 0.., _)))
}

/// A reply that is a number.
pub fn integer(reply: &[u8]) -> i64 {
    head(reply, 0).map_or(0, |(_, number, _)| number)
}

/// A reply that is a text.
pub fn text(reply: &[u8]) -> Option<&[u8]> {
    let (kind, length, start) = head(reply, 0)?;
    let length = usize::try_from(length).ok().filter(|_| kind == b'$')?;
    reply.get(start..start + length)
}

/// The replies within one; nothing if it has none, as an array that is not there.
pub fn elements(reply: &[u8]) -> Option<Vec<&[u8]>> {
    let (kind, count, mut at) = head(reply, 0)?;
    let count = usize::try_from(count).ok().filter(|_| matches!(kind, b'*' | b'~'))?;
    let mut elements = Vec::new();
    for _ in 0..count {
        let end = end(reply, at)?;
        elements.push(&reply[at..end]);
        at = end;
    }
    Some(elements)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_end_where_they_end() {
        let replies: [&[u8]; 9] = [
            b"+OK\r\n",
            b"$-1\r\n",
            b"$5\r\na\r\nbc\r\n",
            b"*2\r\n:1\r\n*1\r\n$0\r\n\r\n",
            b"*-1\r\n",
            b"*0\r\n",
            b"%1\r\n+a\r\n~2\r\n:1\r\n:2\r\n",
            b"_\r\n",
            b",1.5\r\n",
        ];
        for reply in replies {
            let with_more = [b"x", reply, b"+more\r\n"].concat();
            assert_eq!(end(&with_more, 1), Some(reply.len() + 1));
            for length in 0..reply.len() {
                assert_eq!(end(&reply[..length], 0), None);
            }
        }
        assert_eq!(elements(b"*2\r\n:1\r\n$1\r\na\r\n").unwrap(), [&b":1\r\n"[..], b"$1\r\na\r\n"]);
        assert_eq!(elements(b"*-1\r\n"), None);
        assert_eq!((integer(b":-3\r\n"), text(b"$2\r\nab\r\n")), (-3, Some(&b"ab"[..])));
    }
}
