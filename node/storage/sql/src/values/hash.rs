//! Bob Jenkins' `lookup3`, as PostgreSQL begins it.

/// The hash of a name, as PostgreSQL has it.
pub(crate) fn hash(bytes: &[u8]) -> u32 {
    let begin = 0x9e37_79b9_u32.wrapping_add(bytes.len() as u32).wrapping_add(3_923_095);
    let (mut a, mut b, mut c) = (begin, begin, begin);
    let word =
        |bytes: &[u8]| bytes.iter().rev().fold(0u32, |word, byte| word << 8 | u32::from(*byte));
    let mut rest = bytes;
    while let Some((block, after)) = rest.split_at_checked(12) {
        a = a.wrapping_add(word(&block[..4]));
        b = b.wrapping_add(word(&block[4..8]));
        c = c.wrapping_add(word(&block[8..]));
        (a, b, c) = mix(a, b, c);
        rest = after;
    }
    let part = |from: usize| word(rest.get(from..rest.len().min(from + 4)).unwrap_or_default());
    a = a.wrapping_add(part(0));
    b = b.wrapping_add(part(4));
    // The lowest byte is the length's.
    c = c.wrapping_add(part(8) << 8);
    last(a, b, c)
}

fn mix(mut a: u32, mut b: u32, mut c: u32) -> (u32, u32, u32) {
    for turns in [(4, 6, 8), (16, 19, 4)] {
        a = a.wrapping_sub(c) ^ c.rotate_left(turns.0);
        c = c.wrapping_add(b);
        b = b.wrapping_sub(a) ^ a.rotate_left(turns.1);
        a = a.wrapping_add(c);
        c = c.wrapping_sub(b) ^ b.rotate_left(turns.2);
        b = b.wrapping_add(a);
    }
    (a, b, c)
}

fn last(mut a: u32, mut b: u32, mut c: u32) -> u32 {
    for turns in [(14, 11, 25), (16, 4, 14)] {
        c = (c ^ b).wrapping_sub(b.rotate_left(turns.0));
        a = (a ^ c).wrapping_sub(c.rotate_left(turns.1));
        b = (b ^ a).wrapping_sub(a.rotate_left(turns.2));
    }
    (c ^ b).wrapping_sub(b.rotate_left(24))
}

#[cfg(test)]
mod tests {
    use super::hash;

    #[test]
    fn texts_have_the_numbers_that_postgresql_gives_them() {
        for (text, number) in [
            ("", -1_477_818_771),
            ("a", 1_075_015_857),
            ("abc", -785_388_649),
            ("abcd", -393_934_804),
            ("migrations", 331_260_518),
            ("abcdefghijkl", -1_586_087_212),
            ("abcdefghijklm", 405_849_808),
            ("a longer name of a lock, é", 1_625_846_533),
        ] {
            assert_eq!(hash(text.as_bytes()).cast_signed(), number, "{text}");
        }
    }
}
