"""Checks the dependencies between crates against the layers in ARCHITECTURE.md."""

import json
import subprocess
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
# From the bottom up. Each is a folder in node/; programs and tests are above all of them.
LAYERS = ["base", "cluster", "host", "operations", "storage", "roles"]
EXCEPTIONS = {
    # [redis] runs the cache's engine on a replicated log.
    ("node/roles/redis", "node/roles/cache"),
    ("node/roles/redis", "node/roles/cache/resp"),
    # The edge joins these two, so that neither depends on the other.
    ("node/roles/edge", "node/roles/cdn"),
    ("node/roles/edge", "node/roles/lb"),
}
TEST_EXCEPTIONS = {
    # The tests of app processes mount a real shared directory.
    ("node/roles/web", "node/roles/files/bucket"),
    ("node/roles/web", "node/roles/files/fuse"),
}
MAX_ENTRIES = 12


def dependencies(of_tests):
    """Pairs of folders: a crate, and a crate of the workspace that it uses."""
    command = ["cargo", "metadata", "--no-deps", "--offline", "--format-version", "1"]
    for package in json.loads(subprocess.check_output(command, cwd=ROOT))["packages"]:
        crate = Path(package["manifest_path"]).parent.relative_to(ROOT)
        for used in package["dependencies"]:
            if "path" in used and (used["kind"] == "dev") == of_tests:
                yield str(crate), str(Path(used["path"]).relative_to(ROOT))


def layer(crate):
    return LAYERS.index(crate.split("/")[1]) if crate.startswith("node/") else len(LAYERS)


def is_allowed(crate, used):
    if crate.startswith("examples/"):
        return used.startswith("examples/")
    if layer(crate) == layer(used) == LAYERS.index("roles"):
        return crate.split("/")[2] == used.split("/")[2]
    return layer(used) <= layer(crate)


class Layers(unittest.TestCase):
    def test_crates_use_no_higher_layer_and_no_other_role(self):
        found = {pair for pair in dependencies(of_tests=False) if not is_allowed(*pair)}
        self.assertEqual(found, EXCEPTIONS)

    def test_their_tests_follow_the_same_rules(self):
        pairs = [pair for pair in dependencies(of_tests=True) if pair[1] != "tests/support"]
        self.assertEqual({pair for pair in pairs if not is_allowed(*pair)}, TEST_EXCEPTIONS)

    def test_an_upward_dependency_is_caught(self):
        self.assertFalse(is_allowed("node/base/proto", "node/cluster/transport"))
        self.assertFalse(is_allowed("node/roles/lb", "control/image"))

    def test_every_crate_is_in_the_table_of_its_layer(self):
        for folder in (ROOT / "node" / name for name in LAYERS):
            rows = (folder / "README.md").read_text().splitlines()
            patterns = [row.split("`")[1] for row in rows if row.startswith("| `")]
            listed = {crate for pattern in patterns for crate in folder.glob(pattern)}
            self.assertEqual(listed, {file.parent for file in folder.rglob("Cargo.toml")})

    def test_the_top_folders_stay_short(self):
        for name in ("node", "scripts"):
            self.assertLessEqual(len(list((ROOT / name).iterdir())), MAX_ENTRIES, name)


if __name__ == "__main__":
    unittest.main()
