"""Checks that scripts/ci/run_tests.py reports what really happened."""

import contextlib
import io
import sys
import tempfile
import unittest
from pathlib import Path
from unittest import mock

sys.path.insert(0, str(Path(__file__).resolve().parent.parent / "scripts/ci"))
import run_tests


class Reports(unittest.TestCase):
    def run_job(self, script):
        run_tests.LOGS = Path(self.enterContext(tempfile.TemporaryDirectory()))
        job = run_tests.Job("sample", ["sh", "-c", script], run_tests.LOGS)
        with contextlib.redirect_stdout(io.StringIO()) as printed:
            runs = run_tests.run_all([job], [], None, 1)
            run_tests.summarize(runs, 0)
        return printed.getvalue()

    def test_a_job_whose_only_test_is_ignored_or_skipped_did_not_run(self):
        for line, passed in [("test a ... ignored", 0), ("SKIPPED a: needs root", 1)]:
            printed = self.run_job(f"echo '{line}'; echo 'test result: ok. {passed} passed'")
            self.assertRegex(printed, r"^not run .* sample")
            self.assertIn("jobs: 0 passed, 0 failed, 1 skipped", printed)

    def test_a_missed_deadline_is_a_failure(self):
        late = "echo 'panicked at a.rs'; echo 'gave up after 60s waiting until n2 joins'"
        printed = self.run_job(f"[ -e tried ] || {{ touch tried; {late}; exit 1; }}")
        self.assertIn("0 passed, 1 failed", printed)

    def test_the_slices_of_consecutive_commits_cover_all_jobs(self):
        jobs = [run_tests.Job(f"cluster {number}", []) for number in range(250)]
        step = run_tests.SLICE_STEP
        slices = [run_tests.rotated(jobs, commit)[:step] for commit in range(250 // step + 1)]
        self.assertEqual(len({job.name for it in slices for job in it}), 250)

    def test_the_budget_limits_only_the_optional_jobs(self):
        run_tests.LOGS = Path(self.enterContext(tempfile.TemporaryDirectory()))
        jobs = [run_tests.Job(name, ["true"]) for name in "abcd"]
        with mock.patch.object(run_tests, "SLICE_SECONDS", 0.1):
            runs = run_tests.run_all(jobs[:2], jobs[2:], None, 1)
        self.assertEqual([run.job.name for run in runs], ["a", "b", "c"])


if __name__ == "__main__":
    unittest.main()
