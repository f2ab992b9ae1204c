"""Checks the layers in ARCHITECTURE.md: between crates, and inside the largest ones."""

# test: default; layers

import functools
import json
import re
import subprocess
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
# From the bottom up. Each is a folder in node/; programs and tests are above all of them.
LAYERS = ["base", "cluster", "host", "operations", "storage", "roles"]
EXCEPTIONS = {
    # The edge joins these two, so that neither depends on the other.
    ("node/roles/edge", "node/roles/cdn"),
    ("node/roles/edge", "node/roles/lb"),
}
TEST_EXCEPTIONS = {
    # The tests of app processes mount a real shared directory.
    ("node/roles/web", "node/roles/files/bucket"),
    ("node/roles/web", "node/roles/files/fuse"),
}
TEST_HELPERS = {"tests/features", "tests/nodes", "tests/support"}
MAX_ENTRIES = 12

CONTROL_PLANE = ROOT / "node/cluster/control-plane/src"
# From the bottom up. Each is a module of the control plane.
MODULES = ["state", "apply", "queries", "decisions", "plans", "reconcile"]
POSTGRES = ROOT / "node/roles/db/postgres/src"
# The same for PostgreSQL. The crate's root defines the first two names.
POSTGRES_PARTS = ["Problem", "SUPERUSER", "problem", "server", "failover", "backup", "citus"]
DATABASE = "node/roles/db"
# The same for the proxy and the embedded engine, whose other modules count as part of `backend`.
PROXY_LAYERS = ["protocol", "routing"]
EMBEDDED_LAYERS = ["backend", "spread", "session", "wire"]
# The crates of the database role that each one may depend on, also indirectly. "" is the listener.
DATABASE_CRATES = {
    "/wire": set(),
    "/postgres": set(),
    "/embedded": {"/wire"},
    "/proxy": {"/wire", "/postgres"},
    "/replicas": {"/wire", "/postgres", "/proxy"},
    "": {"/wire", "/postgres", "/proxy", "/embedded"},
}
# The same for the two crates of the host.
HOST_LAYERS = {
    "host": ["machine", "cluster", "leader", "handle"],
    "assembly": ["node", "inspect", "admin", "run"],
}
KEYSPACE = "node/storage/keyspace"
# The same for the key space and the cache's server.
KEYSPACE_LAYERS = {
    f"{KEYSPACE}/resp": ["protocol", "rdb", "commands", "state", "session", "read_ahead", "connection", "fuzzing"],
    "node/roles/cache": [
        *["directory", "peers", "mux", "socket", "app", "handover", "subscribers"],
        *["session", "connection", "memcached", "server"],
    ],
}
# The same for the load balancer. A request passes from `accept` down to `forward`.
LB_LAYERS = ["protocol", "config", "client", "state", "request", "forward", "admit", "route", "accept", "balancer"]
# The same for the replicas of stores.
REPLICA_LAYERS = {
    "node/storage/replicas": ["supervisor", "local", "backup", "sqlite", "embedded", "report"],
    f"{DATABASE}/replicas": ["member", "inspect", "copies", "procedures"],
}
# The same for the SQL engine, with the modules of each layer.
SQL_LAYERS = [
    ["values", "pg_type", "collations", "context", "settings", "tape", "advisory", "result", "walk", "print"],
    ["parse", "statement"],
    ["catalog", "catalog_store", "statistics"],
    ["functions", "signature"],
    ["analyze", "row_locks"],
    ["schema", "system"],
    ["executor"],
    ["sharding", "mirror", "script"],
]
# The same for the stages of a commit. All use `core`, which holds their state, and add to `shard`.
SHARD_SHARED = ["config", "error", "status", "token", "cancel", "turn", "core", "shard", "directory"]
SHARD_STAGES = ["capture", "read", "execute", "replicate", "apply"]
# Only these files may depend on a format that no running cluster has.
OLD_FORMAT_READERS = {
    # What the entries of old control logs do.
    "node/cluster/control-plane/src/apply/replay.rs",
    "node/cluster/control-plane/src/state/limits.rs",
    # How stored releases behave.
    "node/cluster/control-plane/src/state/store_variables.rs",
    "node/roles/web/adapter/src/reconciler.rs",
    # The version of a log segment is not a cluster format.
    "node/cluster/wal/src/segment.rs",
}
COMMENT_OR_LITERAL = re.compile(
    r"""//[^\n]*|/\*.*?\*/|\br(#*)".*?"\1|'(?:\\.|[^'\\])'|"(?:\\.|[^"\\])*["]""", re.DOTALL
)


@functools.cache
def packages():
    command = ["cargo", "metadata", "--no-deps", "--offline", "--format-version", "1"]
    return json.loads(subprocess.check_output(command, cwd=ROOT))["packages"]


def dependencies(of_tests):
    """Pairs of folders: a crate, and a crate of the workspace that it uses."""
    for package in packages():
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


def production_code(source):
    """Rust source without comments, literals and inline test modules."""

    def replace(match):
        # Attributes of serde name functions in strings.
        is_path = re.fullmatch(r'"(crate|super)(::\w+)+"', match[0])
        return match[0] if is_path else " "

    code = COMMENT_OR_LITERAL.sub(replace, source)
    return re.sub(r"^#\[cfg\(test\)\]\n[^\n]*mod \w+ \{$.*?^\}", "", code, flags=re.MULTILINE | re.DOTALL)


def crate_modules(source, module=()):
    """The path and code of each module below the root that is compiled outside tests."""
    code = production_code((source / (("/".join(module) or "lib") + ".rs")).read_text())
    if module:
        yield module, code
    for attributes, name in re.findall(r"^((?:#\[.*\]\n)*)(?:pub\S* )?mod (\w+);", code, re.MULTILINE):
        if "#[cfg(test)]" not in attributes:
            yield from crate_modules(source, (*module, name))


def relative_paths(code):
    """Each path that starts with `crate`, `super` or `self`, with groups expanded."""
    tokens = re.findall(r"\w+|::|\S", code) + [";"]

    def parse(prefix, at):
        if tokens[at] == "{":
            while tokens[at] != "}" and tokens[at + 1] != "}":
                at = yield from parse(prefix, at + 1)
            return at + (1 if tokens[at] == "}" else 2)
        if tokens[at + 1] == "::":
            return (yield from parse([*prefix, tokens[at]], at + 2))
        yield [*prefix, tokens[at]]
        return at + (3 if tokens[at + 1] == "as" else 1)

    for at, token in enumerate(tokens):
        starts_path = token in ("crate", "super", "self") and tokens[at - 1] != "::"
        if starts_path and tokens[at + 1] in ("::", "as"):
            yield from parse([], at)


def upward_imports(module, code, layers=MODULES):
    """The paths that lead to a higher layer, or to the crate's root and its re-exports."""
    allowed = layers[: layers.index(module[0]) + 1]
    for path in relative_paths(code):
        target = list(module)
        for name in path:
            if name == "crate":
                target = []
            elif name == "super":
                target = target[:-1]
            elif name != "self":
                target.append(name)
        if not target or target[0] not in allowed:
            yield f"{'::'.join(module)} uses {'::'.join(path)}"


def upward_calls(modules, layers=MODULES):
    """Calls of methods that a higher layer adds to a type, which need no import.

    Methods are matched by name, unless the caller's layer or a lower one also defines that name.
    """
    # Below a layer's root, `pub(super)` is private to the layer.
    modules = [(module, text.replace("pub(super)", "") if module[1:] else text) for module, text in modules]
    code = ["\n".join(text for module, text in modules if module[0] == name) for name in layers]
    for index, name in enumerate(layers):
        lower, higher = "\n".join(code[: index + 1]), "\n".join(code[index + 1 :])
        types = set(re.findall(r"\b(?:struct|enum) (\w+)", lower))
        methods = set(re.findall(r"\bfn (\w+)", lower))
        for owner, block in re.findall(r"(?ms)^impl(?:<.*?>)? (?:\w+::)*(\w+)(.*?)^\}", higher):
            for method in set(re.findall(r"\bpub\S* (?:const |async )?fn (\w+)", block)) - methods:
                call = rf"\.{method}(\(|::<)|\b({owner}|Self)::{method}\b"
                if owner in types and re.search(call, code[index]):
                    yield f"{name} calls {owner}::{method}"


def root_exports(source):
    """For each name that a crate's root imports, the module or crate that it comes from."""
    uses = re.findall(r"\buse (\w+)::(.*?);", production_code((source / "lib.rs").read_text()), re.DOTALL)
    return {name: origin for origin, names in uses for name in re.findall(r"\w+", names)}


def upward_imports_of_groups(source, groups):
    """Like `upward_imports`, for layers of several modules that also use the root's exports."""
    modules, exports = tuple(crate_modules(source)), root_exports(source)
    own = {name for group in groups for name in group}
    for module, code in modules:
        index = next(index for index, group in enumerate(groups) if module[0] in group)
        higher = {name for group in groups[index + 1 :] for name in group}
        names = own | {name for name, origin in exports.items() if origin not in higher}
        yield from upward_imports(module, code, [*(names - higher - {module[0]}), module[0]])


def old_format_gates(code, oldest_live):
    """Comparisons with a format that every running cluster has, and constants that name one."""
    name = r"\w*format\w*(?:\(\)|\.load\([\w:]+\))?"
    patterns = [
        rf"\b{name} *(?:[<>]=?|[=!]=) *(\d+)",
        rf"\b(\d+) *(?:[<>]=?|[=!]=) *[\w.()]*{name}",
        r"const (?:\w+_)?FORMAT(?:_\w+)?: u32 = (\d+)",
    ]
    matches = (match for pattern in patterns for match in re.finditer(pattern, code))
    return [match[0] for match in matches if 1 < int(match[1]) <= oldest_live]


class Formats(unittest.TestCase):
    oldest_live = int(re.search(r"OLDEST_LIVE: u32 = (\d+)", (ROOT / "node/base/proto/src/format.rs").read_text())[1])

    def test_only_the_readers_of_old_data_know_old_formats(self):
        files = (file for top in ("node", "control") for file in (ROOT / top).rglob("*.rs"))
        sources = (file for file in files if not re.search(r"tests|simulation", str(file.relative_to(ROOT))))
        found = {
            str(file.relative_to(ROOT)): gates
            for file in sources
            if (gates := old_format_gates(production_code(file.read_text()), self.oldest_live))
        }
        self.assertEqual({file: gates for file, gates in found.items() if file not in OLD_FORMAT_READERS}, {})

    def test_each_form_of_a_gate_is_caught(self):
        for code in ["state.format >= 14", "8 <= host.format()", "format.load(Relaxed) < 21", "const A_FORMAT: u32 = 6"]:
            self.assertEqual(len(old_format_gates(code, 21)), 1, code)
        self.assertEqual(old_format_gates("state.format >= 22 && format == 1", 21), [])


class Layers(unittest.TestCase):
    def test_crates_use_no_higher_layer_and_no_other_role(self):
        found = {pair for pair in dependencies(of_tests=False) if not is_allowed(*pair)}
        self.assertEqual(found, EXCEPTIONS)

    def test_their_tests_follow_the_same_rules(self):
        pairs = [pair for pair in dependencies(of_tests=True) if pair[1] not in TEST_HELPERS]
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


class Features(unittest.TestCase):
    """Every selection of tests must compile its dependencies alike; see tests/features."""

    def requested(self, package):
        for used in package["dependencies"]:
            if used["kind"] != "build" and not used["optional"]:
                yield from (f"{used['name']}/{feature}" for feature in used["features"])
                if "path" not in used:
                    yield used["name"] + "/default" * used["uses_default_features"]

    def test_one_crate_requests_every_dependency_and_feature(self):
        requested = {package["name"]: set(self.requested(package)) for package in packages()}
        self.assertEqual(requested.pop("rung-features"), set().union(*requested.values()))

    def test_it_is_a_dev_dependency_of_each_crate_with_dependencies(self):
        for package in packages():
            folder = Path(package["manifest_path"]).parent.relative_to(ROOT)
            if package["dependencies"] and not str(folder).startswith(("examples/", "tests/features")):
                kinds = [used["kind"] for used in package["dependencies"] if used["name"] == "rung-features"]
                self.assertEqual(kinds, ["dev"], folder)


class ControlPlane(unittest.TestCase):
    modules = tuple(crate_modules(CONTROL_PLANE))

    def test_every_module_is_in_a_layer(self):
        self.assertEqual({module[0] for module, _ in self.modules}, set(MODULES))

    def test_imports_point_down(self):
        self.assertEqual([it for pair in self.modules for it in upward_imports(*pair)], [])

    def test_no_method_hides_an_upward_dependency(self):
        self.assertEqual(list(upward_calls(self.modules)), [])

    def test_each_form_of_an_upward_import_is_caught(self):
        def count(source):
            return len(list(upward_imports(("queries", "losses"), production_code(source))))

        for source in [
            "use crate::plans::Prepared;",
            "use crate::{\n state::{self as s, State},\n decisions::placement,\n};",
            "fn f() { crate::reconcile::is_quiet() }",
            "use super::super::plans;",
            "use super::{super::plans, view};",
            "use crate::State;",
            "use crate::rules::rules;",
            "use crate::*;",
            "use crate as root;",
            '#[serde(default = "crate::plans::first")]',
        ]:
            self.assertEqual(count(source), 1, source)
        for source in [
            "use crate::{apply::Machine, state::State};",
            "use super::view::View;",
            "/// See [`crate::plans`].\npub(crate) fn f() {}",
            "#[cfg(test)]\nmod tests {\n    use crate::plans;\n}",
        ]:
            self.assertEqual(count(source), 0, source)

    def test_a_method_from_a_higher_layer_is_caught(self):
        lower = (("state",), "pub struct State;\nfn f(state: &State) { state.is_lost(); }")
        for start in ["impl State {\n    pub", "impl crate::state::State {\n    pub(crate) async"]:
            higher = (("queries",), start + " fn is_lost(&self) {}\n}")
            self.assertEqual(list(upward_calls([lower, higher])), ["state calls State::is_lost"])


class Host(unittest.TestCase):
    def test_every_module_is_in_a_layer_and_imports_and_calls_point_down(self):
        for crate, layers in HOST_LAYERS.items():
            with self.subTest(crate):
                modules = tuple(crate_modules(ROOT / "node/host" / crate / "src"))
                self.assertEqual({module[0] for module, _ in modules}, set(layers))
                imports = [it for pair in modules for it in upward_imports(*pair, layers)]
                self.assertEqual(imports + list(upward_calls(modules, layers)), [])

    def test_only_rungd_uses_the_assembly(self):
        pairs = [*dependencies(of_tests=False), *dependencies(of_tests=True)]
        self.assertEqual({crate for crate, used in pairs if used == "node/host/assembly"}, {"node"})


class Keyspace(unittest.TestCase):
    def test_it_depends_on_neither_the_mesh_nor_a_log(self):
        used = {used for crate, used in dependencies(of_tests=False) if crate.startswith(KEYSPACE)}
        self.assertEqual({crate for crate in used if not crate.startswith("node/base/")}, {KEYSPACE})

    def test_every_module_is_in_a_layer_and_imports_and_calls_point_down(self):
        for crate, layers in KEYSPACE_LAYERS.items():
            with self.subTest(crate):
                modules = tuple(crate_modules(ROOT / crate / "src"))
                self.assertEqual({module[0] for module, _ in modules}, set(layers))
                imports = [it for pair in modules for it in upward_imports(*pair, layers)]
                self.assertEqual(imports + list(upward_calls(modules, layers)), [])


class LoadBalancer(unittest.TestCase):
    def test_every_module_is_in_a_layer_and_imports_and_calls_point_down(self):
        modules = tuple(crate_modules(ROOT / "node/roles/lb/src"))
        self.assertEqual({module[0] for module, _ in modules}, set(LB_LAYERS))
        imports = [it for pair in modules for it in upward_imports(*pair, LB_LAYERS)]
        self.assertEqual(imports + list(upward_calls(modules, LB_LAYERS)), [])


class Database(unittest.TestCase):
    pairs = tuple(dependencies(of_tests=False))

    def reachable(self, crate):
        found = {crate}
        while more := {used for user, used in self.pairs if user in found} - found:
            found |= more
        return found - {crate}

    def test_its_crates_depend_only_on_lower_ones(self):
        for name, allowed in DATABASE_CRATES.items():
            used = {it for it in self.reachable(DATABASE + name) if it.startswith(DATABASE)}
            self.assertEqual(used, {DATABASE + it for it in allowed}, name)

    def test_the_proxy_does_not_depend_on_the_embedded_engine(self):
        engine = {"node/storage/sql", "node/storage/shard"}
        self.assertEqual(self.reachable(f"{DATABASE}/proxy") & engine, set())
        self.assertLess(engine, self.reachable(DATABASE))

    def test_the_imports_and_calls_of_the_proxy_point_down(self):
        modules = tuple(crate_modules(ROOT / DATABASE / "proxy/src"))
        imports = [it for pair in modules for it in upward_imports(*pair, PROXY_LAYERS)]
        self.assertEqual(imports + list(upward_calls(modules, PROXY_LAYERS)), [])

    def test_the_imports_of_the_embedded_engine_point_down(self):
        modules = tuple(crate_modules(ROOT / DATABASE / "embedded/src"))
        others = {module[0] for module, _ in modules} - set(EMBEDDED_LAYERS)
        for module, code in modules:
            path = ("backend", *module[1:]) if module[0] in others else module
            self.assertEqual(list(upward_imports(path, code, [*others, *EMBEDDED_LAYERS])), [], module)


class Replicas(unittest.TestCase):
    def test_every_module_is_in_a_layer_and_imports_and_calls_point_down(self):
        for crate, layers in REPLICA_LAYERS.items():
            with self.subTest(crate):
                modules = tuple(crate_modules(ROOT / crate / "src"))
                self.assertEqual({module[0] for module, _ in modules}, set(layers))
                imports = [it for pair in modules for it in upward_imports(*pair, layers)]
                self.assertEqual(imports + list(upward_calls(modules, layers)), [])


class Sql(unittest.TestCase):
    source = ROOT / "node/storage/sql/src"

    def test_every_module_is_in_a_layer(self):
        found = {module[0] for module, _ in crate_modules(self.source)}
        self.assertEqual(found, {name for layer in SQL_LAYERS for name in layer})

    def test_imports_point_down(self):
        self.assertEqual(list(upward_imports_of_groups(self.source, SQL_LAYERS)), [])

    def test_the_executor_calls_sharding_and_the_mirror_only_through_their_hooks(self):
        layer = {"executor": "executor"} | dict.fromkeys(SQL_LAYERS[-1], "top")
        modules = [((layer[top], *rest), code) for (top, *rest), code in crate_modules(self.source) if top in layer]
        self.assertEqual(list(upward_calls(modules, ["executor", "top"])), [])

    def test_an_import_through_the_root_is_caught(self):
        *lower, executor, top = SQL_LAYERS
        self.assertIn("mirror uses crate::Executor", set(upward_imports_of_groups(self.source, [*lower, top, executor])))


class Shard(unittest.TestCase):
    modules = tuple(crate_modules(ROOT / "node/storage/shard/src"))

    def test_every_module_is_shared_or_in_a_stage(self):
        self.assertEqual({module[0] for module, _ in self.modules}, {*SHARD_SHARED, *SHARD_STAGES})

    def test_the_imports_of_the_stages_point_down(self):
        stages = [pair for pair in self.modules if pair[0][0] in SHARD_STAGES]
        imports = [it for pair in stages for it in upward_imports(*pair, SHARD_SHARED + SHARD_STAGES)]
        # A commit hands the clients that wait for it to the next stage.
        self.assertEqual(imports, ["capture::outbox uses crate::execute::desk::Waiting"])


class Postgres(unittest.TestCase):
    modules = tuple(crate_modules(POSTGRES))

    def test_every_module_is_in_a_part(self):
        self.assertEqual({module[0] for module, _ in self.modules}, set(POSTGRES_PARTS[2:]))

    def test_imports_and_calls_point_down(self):
        imports = [it for pair in self.modules for it in upward_imports(*pair, POSTGRES_PARTS)]
        self.assertEqual(imports + list(upward_calls(self.modules, POSTGRES_PARTS)), [])


if __name__ == "__main__":
    unittest.main()
