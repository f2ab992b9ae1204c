//! Evaluates alert rules, and sends notifications by webhook and mail.
