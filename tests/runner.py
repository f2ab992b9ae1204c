"""Checks that scripts/ci/run_tests.py selects the declared tests and reports what really happened."""

# test: default; runner

import contextlib
import io
import sys
import tempfile
import unittest
from pathlib import Path
from unittest import mock

sys.path.insert(0, str(Path(__file__).resolve().parent.parent / "scripts/ci"))
import programs
import run_tests
from jobs import SUBJECTS, JobError, cluster_jobs, find_jobs, select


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

    def test_a_job_that_a_signal_kills_has_failed(self):
        self.assertIn("0 passed, 1 failed", self.run_job("kill -9 $$"))

    def test_the_cpu_time_includes_daemons(self):
        daemon = "(ulimit -t 1; while :; do :; done & echo $! >pid)"
        printed = self.run_job(f"{daemon}; tail --pid $(cat pid) -s 0.1 -f /dev/null")
        self.assertGreater(float(printed.split()[3]), 0.5, printed)

    def test_no_daemon_outlives_a_job_that_exits_or_times_out(self):
        daemon = "setsid sh -c 'setsid sleep 600 & echo $! >pid; wait' & until [ -s pid ]; do :; done"
        for end, seconds in [("exit 0", 60), ("exit 1", 60), ("sleep 600", 3)]:
            with self.subTest(end), mock.patch.object(run_tests, "JOB_TIMEOUT_SECONDS", seconds):
                printed = self.run_job(f"{daemon}; {end}")
                self.assertIn(f"{int(end != 'exit 0')} failed", printed)
                self.assertFalse(Path("/proc", (run_tests.LOGS / "pid").read_text().strip()).exists())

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
        runs = run_tests.run_all(jobs[:2], jobs[2:], None, 1, cutoff=0)
        self.assertEqual([run.job.name for run in runs], ["a", "b"])


class Selections(unittest.TestCase):
    jobs = find_jobs(is_long=True)

    def declare(self, source):
        top = Path(self.enterContext(tempfile.TemporaryDirectory()))
        (top / "sample.rs").write_text(source)
        return list(cluster_jobs(top))

    def test_every_subject_has_a_test_in_each_ci_run(self):
        always = {job.subject for job in self.jobs if job.tier in ("default", "ci")}
        self.assertEqual(always, {None, *SUBJECTS})
        self.assertEqual({job.subject for job in self.jobs}, always)

    def test_names_are_unique(self):
        self.assertEqual(len({job.name for job in self.jobs}), len(self.jobs))

    def test_a_subject_has_its_scripts_and_no_test_that_only_mentions_it(self):
        selected = select(self.jobs, "clusters", ["postgres"])
        self.assertEqual({job.subject for job in selected}, {"postgres"})
        self.assertEqual({job.target is None for job in selected}, {True, False})

    def test_each_selection_must_match(self):
        for selection, message in [("wrokers", "the subjects are"), ("pretix", "tiers: long"), ("(", "expression")]:
            with self.assertRaisesRegex(JobError, message):
                select(self.jobs, "clusters", ["workers", selection])

    def test_a_test_declares_its_tier_and_needs(self):
        (job,) = self.declare("// test: ci, exclusive\n#[tokio::test]\n#[allow(unused)]\nasync fn a() {}")
        self.assertEqual((job.name, job.tier, job.needs), ("cluster sample::a", "ci", ("exclusive",)))
        for comment in ["", "// tests: ci", "// test: cl", "// test: ci, exclusiv"]:
            with self.assertRaises(JobError):
                self.declare(comment + "\n#[test]\nfn a() {}")

    def test_a_test_that_is_not_compiled_is_an_error(self):
        with self.assertRaisesRegex(JobError, "differ"):
            programs.check_cluster_tests("true")

    def test_a_selection_builds_only_its_programs(self):
        commands = programs.cargo_commands(select(self.jobs, "long", ["cluster/wal "]))
        expected = ["build --workspace --test=log", "test --no-run --lib --package=rung-wal"]
        self.assertEqual([" ".join(command) for command in commands], expected)

    def test_a_long_run_skips_child_processes(self):
        (job,) = select(self.jobs, "long", ["cluster/wal test"])
        self.assertEqual(job.command, ["--include-ignored", "--skip=child_that_writes_until_it_is_killed"])


if __name__ == "__main__":
    unittest.main()
