//! Splits a simple command into arguments, for images that have no shell.

/// Returns the program and its arguments, or `None` if the line needs a shell. Quotes and
/// backslashes work as in `sh`, and a leading `exec` is dropped.
pub(crate) fn split(line: &str) -> Option<Vec<String>> {
    let (mut words, mut word) = (Vec::new(), None::<String>);
    let (mut characters, mut quote) = (line.chars(), None);
    while let Some(character) = characters.next() {
        match (quote, character) {
            (Some(open), _) if open == character => quote = None,
            (Some('"'), '$' | '`' | '\\') => return None,
            (Some(_), _) => word.get_or_insert_default().push(character),
            (None, '\'' | '"') => {
                quote = Some(character);
                word.get_or_insert_default();
            }
            (None, ' ') => words.extend(word.take()),
            (None, '\\') => word.get_or_insert_default().push(characters.next()?),
            (None, '=') if words.is_empty() => return None,
            (None, _) if "|&;<>()$`*?[#~".contains(character) => return None,
            (None, _) => word.get_or_insert_default().push(character),
        }
    }
    words.extend(word);
    if words.first()? == "exec" {
        words.remove(0);
    }
    (quote.is_none() && !words.is_empty()).then_some(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoted_words_are_split_and_shell_syntax_is_rejected() {
        assert_eq!(split(r"exec serve  'it'\''s $A' ''").unwrap(), ["serve", "it's $A", ""]);
        assert_eq!(split(r#"/app --name="a 'b'""#).unwrap(), ["/app", "--name=a 'b'"]);
        for line in ["", "exec", "a $PORT", "a \"$PORT\"", "a && b", "A=1 b", "a 'b", "a *"] {
            assert_eq!(split(line), None, "{line}");
        }
    }
}
