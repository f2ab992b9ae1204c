//! The steps of an operation as lines: each one once, when it changes.

use rung_api::{Step, StepState};

use crate::render::operation::step_word;
use crate::render::text::clean;

/// What was shown of an operation.
#[derive(Default)]
pub struct Progress {
    shown: Vec<(StepState, String)>,
}

/// How lines look.
#[derive(Clone, Copy)]
pub struct Style {
    /// Marks instead of words.
    pub marks: bool,
    pub color: bool,
}

impl Progress {
    /// The line for the step at an index, if it has changed. Steps are passed in order.
    pub fn line(&mut self, at: usize, step: &Step, style: Style) -> Option<String> {
        let now = (step.state, step.note.clone());
        let is_news = self.shown.get(at) != Some(&now) && step.state != StepState::Waiting;
        let is_first = self.shown.get(at).is_none_or(|it| it.0 == StepState::Waiting);
        match self.shown.get_mut(at) {
            Some(shown) => *shown = now,
            None => self.shown.push(now),
        }
        let is_reached = matches!(step.state, StepState::Running | StepState::Done);
        if is_reached && step.name.starts_with("warning: ") && step.note.is_empty() {
            return is_first.then(|| clean(&step.name));
        }
        is_news.then(|| line(step.state, &step.name, &step.note, style))
    }
}

fn line(state: StepState, name: &str, note: &str, style: Style) -> String {
    let (word, tone) = step_word(state);
    let head = if style.marks {
        let mark = match state {
            StepState::Done => "✓",
            StepState::Failed => "✗",
            StepState::Skipped => "–",
            StepState::Running | StepState::Waiting => "…",
        };
        tone.paint(mark, style.color)
    } else {
        tone.paint(&format!("{word:<7}"), style.color)
    };
    let note = if note.is_empty() { String::new() } else { format!(": {}", clean(note)) };
    format!("  {head} {}{note}", clean(name))
}

#[cfg(test)]
mod tests {
    use rung_api::{Operation, OperationState};
    use rung_proto::OperationId;

    use super::*;

    impl Progress {
        fn lines(&mut self, operation: &Operation, style: Style) -> Vec<String> {
            let steps = operation.steps.iter().enumerate();
            steps.filter_map(|(at, step)| self.line(at, step, style)).collect()
        }
    }

    fn operation(steps: &[(&str, StepState, &str)]) -> Operation {
        let step = |(name, state, note): &(&str, StepState, &str)| Step {
            name: (*name).to_owned(),
            state: *state,
            note: (*note).to_owned(),
            run: None,
        };
        Operation {
            id: OperationId(7),
            kind: "drain".to_owned(),
            summary: "drain n2".to_owned(),
            state: OperationState::Running,
            steps: steps.iter().map(step).collect(),
            requested_by: String::new(),
            created_ms: 0,
            finished_ms: None,
            result: None,
            failure: None,
        }
    }

    #[test]
    fn a_step_is_shown_when_it_changes_and_only_then() {
        let plain = Style { marks: false, color: false };
        let mut progress = Progress::default();
        let first = operation(&[("a", StepState::Running, "waits"), ("b", StepState::Waiting, "")]);
        assert_eq!(progress.lines(&first, plain), ["  running a: waits"]);
        assert!(progress.lines(&first, plain).is_empty());
        let second = operation(&[("a", StepState::Done, ""), ("b", StepState::Failed, "no room")]);
        assert_eq!(progress.lines(&second, plain), ["  done    a", "  failed  b: no room"]);
    }

    #[test]
    fn a_warning_starts_its_line_and_is_shown_once() {
        let (mut progress, style) = (Progress::default(), Style { marks: false, color: false });
        let lines = [StepState::Waiting, StepState::Running, StepState::Done]
            .map(|state| progress.lines(&operation(&[("warning: a", state, "")]), style));
        assert_eq!(lines.concat(), ["warning: a"]);
    }

    #[test]
    fn a_terminal_gets_marks() {
        let style = Style { marks: true, color: false };
        let steps = operation(&[("a", StepState::Done, ""), ("b", StepState::Running, "1 of 2")]);
        assert_eq!(Progress::default().lines(&steps, style), ["  ✓ a", "  … b: 1 of 2"]);
    }
}
