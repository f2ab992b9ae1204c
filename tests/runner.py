"""Checks that scripts/ci/run_tests.py reports what really happened."""

import contextlib
import io
import sys
import tempfile
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent / "scripts/ci"))
import run_tests


class Reports(unittest.TestCase):
    def run_job(self, script):
        run_tests.LOGS = Path(self.enterContext(tempfile.TemporaryDirectory()))
        job = run_tests.Job("sample", ["sh", "-c", script], run_tests.LOGS)
        with contextlib.redirect_stdout(io.StringIO()) as printed:
            runs = run_tests.retry_missed_deadlines(run_tests.run_all([job], None, 1))
            run_tests.summarize(runs, 0)
        return printed.getvalue()

    def test_a_job_whose_only_test_is_ignored_or_skipped_did_not_run(self):
        for line, passed in [("test a ... ignored", 0), ("SKIPPED a: needs root", 1)]:
            printed = self.run_job(f"echo '{line}'; echo 'test result: ok. {passed} passed'")
            self.assertRegex(printed, r"^not run .* sample")
            self.assertIn("jobs: 0 passed, 0 failed, 1 skipped", printed)

    def test_a_retry_is_reported_and_retains_the_first_log(self):
        late = "echo 'panicked at a.rs'; echo 'gave up after 60s waiting until n2 joins'"
        printed = self.run_job(f"[ -e tried ] || {{ touch tried; {late}; exit 1; }}")
        self.assertRegex(printed, r"(?s)RETRIED: sample.*until n2 joins.*1 passed, 0 failed")
        self.assertIn("until n2 joins", (run_tests.LOGS / "sample.log").read_text())

    def test_other_failures_are_not_retried(self):
        self.assertIn("0 passed, 1 failed", self.run_job("[ -e tried ] || ! touch tried"))


if __name__ == "__main__":
    unittest.main()
