//! Expands the rules of `grammar.txt`, which describes its own format.

use std::collections::HashMap;

use crate::random::Random;

const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/db/postgres_oracle/grammar.txt");

pub struct Grammar {
    pub random: Random,
    pub rules: HashMap<String, Vec<String>>,
    /// The expansions that are fixed for the current step.
    bound: HashMap<String, String>,
}

impl Grammar {
    pub fn new(seed: u64) -> Self {
        let text = std::fs::read_to_string(PATH).unwrap();
        let mut rules = HashMap::from([(String::new(), vec![String::new()])]);
        let mut header = "";
        for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
            let Some(line) = line.strip_prefix("    ") else {
                header = line;
                continue;
            };
            let (name, separator) =
                header.strip_suffix(" words").map_or((header, '\n'), |it| (it, ' '));
            rules
                .entry(name.to_owned())
                .or_default()
                .extend(line.split(separator).map(str::to_owned));
        }
        Self { random: Random(seed), rules, bound: HashMap::new() }
    }

    /// The statements of one step.
    pub fn step(&mut self, rule: &str) -> Vec<String> {
        self.bound.clear();
        self.expand(rule).split(" ;; ").map(str::to_owned).collect()
    }

    fn expand(&mut self, rule: &str) -> String {
        if let Some(rule) = rule.strip_prefix('=') {
            let text = self.bound.get(rule).cloned().unwrap_or_else(|| self.expand(rule));
            self.bound.insert(rule.to_owned(), text.clone());
            return text;
        }
        let choices = self.rules.get(rule).unwrap_or_else(|| panic!("no rule is named {rule}"));
        let choice = choices[self.random.between(0, choices.len() as u64 - 1) as usize].clone();
        let parts = choice.split(['«', '»']).enumerate();
        parts
            .map(|(at, part)| if at % 2 == 1 { self.expand(part) } else { part.to_owned() })
            .collect()
    }
}
