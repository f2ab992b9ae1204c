//! Header fields, as they came.

/// Name and value. Names are compared without regard to case.
pub type Field<'a> = (&'a [u8], &'a [u8]);

/// The values of every field of that name, in their order.
pub fn values<'a>(fields: &'a [Field<'a>], name: &'a str) -> impl Iterator<Item = &'a [u8]> {
    let named = move |field: &&Field<'a>| field.0.eq_ignore_ascii_case(name.as_bytes());
    fields.iter().filter(named).map(|field| field.1)
}

pub fn has(fields: &[Field<'_>], name: &str) -> bool {
    values(fields, name).next().is_some()
}

/// The value of the only field of that name. Two that differ say nothing.
pub fn only<'a>(fields: &'a [Field<'a>], name: &'a str) -> Option<&'a [u8]> {
    let mut found = values(fields, name);
    let first = found.next()?;
    found.next().is_none().then_some(first)
}

/// The elements of all fields of that name, taken as one list.
pub fn elements<'a>(fields: &'a [Field<'a>], name: &'a str) -> impl Iterator<Item = &'a [u8]> {
    values(fields, name).flat_map(list)
}

/// The elements of a list without blanks around them and without empty ones. A comma within
/// quotes separates nothing.
pub fn list(value: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut rest = value;
    std::iter::from_fn(move || {
        while !rest.is_empty() {
            let (element, after) = rest.split_at(element_end(rest));
            rest = after.get(1..).unwrap_or_default();
            let element = element.trim_ascii();
            if !element.is_empty() {
                return Some(element);
            }
        }
        None
    })
}

fn element_end(list: &[u8]) -> usize {
    let (mut quoted, mut escaped) = (false, false);
    for (at, byte) in list.iter().enumerate() {
        match byte {
            _ if escaped => escaped = false,
            b'\\' if quoted => escaped = true,
            b'"' => quoted = !quoted,
            b',' if !quoted => return at,
            _ => {}
        }
    }
    list.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_is_split_at_commas_outside_of_quotes() {
        let split = |value: &'static str| -> Vec<&str> {
            list(value.as_bytes()).map(|one| std::str::from_utf8(one).unwrap()).collect()
        };
        assert_eq!(split(" a ,, b\t,"), ["a", "b"]);
        assert_eq!(split(r#"private="a, b", max-age=1"#), [r#"private="a, b""#, "max-age=1"]);
        assert_eq!(split(r#"x="\", y", z"#), [r#"x="\", y""#, "z"]);
        assert_eq!(split(r#"x="open, y"#), [r#"x="open, y"#]);
        assert_eq!(split(""), [""; 0]);
    }
}
