//! The syntax of dictionaries in structured fields (RFC 8941), which `CDN-Cache-Control` uses.

/// A key and its value as written. A key without a value has `?1`, which is true.
pub type Member<'a> = (&'a [u8], &'a [u8]);

/// Parses a dictionary and drops the parameters. Returns `None` if it is invalid or empty.
pub fn dictionary(text: &[u8]) -> Option<Vec<Member<'_>>> {
    let mut rest = text.trim_ascii();
    let mut members = Vec::new();
    loop {
        let name = key(&mut rest)?;
        let value = if skip(&mut rest, b'=') { value(&mut rest)? } else { b"?1" };
        parameters(&mut rest)?;
        members.push((name, value));
        rest = rest.trim_ascii_start();
        if rest.is_empty() {
            return Some(members);
        }
        rest = rest.strip_prefix(b",")?.trim_ascii_start();
    }
}

fn skip(rest: &mut &[u8], byte: u8) -> bool {
    rest.strip_prefix(&[byte]).map(|after| *rest = after).is_some()
}

fn take_while<'a>(rest: &mut &'a [u8], matches: impl Fn(u8) -> bool) -> &'a [u8] {
    let (taken, after) = rest.split_at(rest.iter().take_while(|byte| matches(**byte)).count());
    *rest = after;
    taken
}

fn key<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    rest.first().filter(|first| matches!(first, b'a'..=b'z' | b'*'))?;
    let is_key = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_' | b'-' | b'.' | b'*');
    Some(take_while(rest, is_key))
}

fn parameters(rest: &mut &[u8]) -> Option<()> {
    while skip(rest, b';') {
        *rest = rest.trim_ascii_start();
        key(rest)?;
        if skip(rest, b'=') {
            item(rest)?;
        }
    }
    Some(())
}

/// An item or an inner list.
fn value<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let start = *rest;
    if skip(rest, b'(') {
        loop {
            *rest = rest.trim_ascii_start();
            if skip(rest, b')') {
                break;
            }
            item(rest)?;
            parameters(rest)?;
        }
    } else {
        item(rest)?;
    }
    Some(&start[..start.len() - rest.len()])
}

fn item(rest: &mut &[u8]) -> Option<()> {
    let digits = |rest: &mut &[u8]| take_while(rest, |byte| byte.is_ascii_digit()).len();
    let first = *rest.first()?;
    if !first.is_ascii_digit() {
        *rest = &rest[1..];
    }
    let is_valid = match first {
        b'-' | b'0'..=b'9' => {
            (1..=15).contains(&digits(rest))
                && (!skip(rest, b'.') || (1..=3).contains(&digits(rest)))
        }
        b'"' => loop {
            take_while(rest, |byte| matches!(byte, b' '..=b'~') && !b"\"\\".contains(&byte));
            if !skip(rest, b'\\') {
                break skip(rest, b'"');
            }
            if !skip(rest, b'"') && !skip(rest, b'\\') {
                break false;
            }
        },
        b':' => {
            take_while(rest, |byte| byte.is_ascii_alphanumeric() || b"+/=".contains(&byte));
            skip(rest, b':')
        }
        b'?' => skip(rest, b'0') || skip(rest, b'1'),
        b'a'..=b'z' | b'A'..=b'Z' | b'*' => {
            let symbols = b"!#$%&'*+-.^_`|~:/";
            take_while(rest, |byte| byte.is_ascii_alphanumeric() || symbols.contains(&byte));
            true
        }
        _ => false,
    };
    is_valid.then_some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dictionary_is_valid_as_a_whole_or_not_at_all() {
        let members = dictionary(br#"a=1;p=?0, b,c="x\",y", d=(1 t/x), e=:YQ==:, f=-1.5"#).unwrap();
        let values: Vec<_> = members.iter().map(|member| member.1.escape_ascii()).collect();
        assert_eq!((values[0].to_string(), values[1].to_string()), ("1".into(), "?1".into()));
        assert_eq!(members.len(), 6);
        for invalid in ["", "a,", "A=1", "a =1", "a= 1", "a=1, &&&", "a=\"x", "a=1x", "a=(1"] {
            assert_eq!(dictionary(invalid.as_bytes()), None, "{invalid}");
        }
    }
}
