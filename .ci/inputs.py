"""Defines the inputs of each build and step. `.ci/run` and `.ci/deep` repeat a step if one of its inputs has changed.

A step has three kinds of inputs:

1. the sources of its builds, which the compiler lists in its dependency files;
2. the files that the compiler does not list, such as manifests and all that the step reads at run time;
3. its commands: its functions in the script, with those that they call.

Only the second kind is written down here. If in doubt, make a file an input. A pattern is a file, a folder, or a path in which
`*` matches any text. A pattern that starts with `!` excludes files from the other patterns of its list.
"""

from dataclasses import dataclass


@dataclass(frozen=True)
class Build:
    dependency_files: tuple[str, ...]
    reads: tuple[str, ...]


@dataclass(frozen=True)
class Step:
    script: str
    functions: tuple[str, ...]
    builds: tuple[str, ...] = ()
    reads: tuple[str, ...] = ()
    # Sources that a shared build compiles only for other steps.
    never_runs: tuple[str, ...] = ()
    # If true, `.ci/run` also counts the versions of Node, of the installed tools and of all Debian packages as inputs.
    needs_programs: bool = False
    # The files that the cache keeps for this step, and puts back in place of running it.
    products: tuple[str, ...] = ()


# A record must not outdate itself.
EVERYTHING = ("*", "!.ci/records", "!docs/verification.md")
PAGES = ("README.md", "docs", "!docs/verification.md")
CARGO = ("Cargo.toml", "Cargo.lock", "build.rs", "protobuf-build", ".cargo", "rust-toolchain*", "*clippy.toml")
# For builds that have all features, and so compile every source.
ENGINE = (*CARGO, "src", "proto")
# The build script compiles a program of its own from these, which puts the bugs into a copy of the sources.
BUGS = ("bugs", "!bugs/README.md", "sim/src/cli/own_bug/format.rs", "sim/src/cli/own_bug/patch.rs")
# One command builds the simulators and the models, so each of the manifests selects features for both.
SIMULATORS = (*CARGO, *BUGS, "sim/Cargo.toml", "sim/build.rs", "sim/madsim.toml", "models/Cargo.toml")
INSTALL = (".ci/install", "examples/clients/install.sh")
# Tests read pages, examples, the corpus of the fuzz targets, and the README of a package.
TESTS = (*ENGINE, *PAGES, *INSTALL, "bugs", "sim", "models", "tests", "examples", "fuzz", "bindings/*/README.md")
# The packages run the golden scripts and the examples of the Rust tests.
SCRIPTS_OF_TESTS = ("tests", "!tests/*.rs")
# The files of a release contain the manual. They are built without the tests in Rust, and without the scripts that run checks.
SHIPPED = (*EVERYTHING, "!tests/*.rs", "!.ci/run", "!.ci/deep*", "!.ci/*.py")

BUILDS = {
    "program": Build(("target/debug/deps/plimsoll-*.d",), (*CARGO, "tests/features", "sim/Cargo.toml", "models/Cargo.toml")),
    "simulator": Build(("target/checked-madsim/release/plimsoll-sim.d",), SIMULATORS),
    "checker": Build(("target/checked-madsim/release/plimsoll-models.d",), (*SIMULATORS, "models/build.rs", "models/bugs")),
    "modules": Build(
        tuple(f"web/target/wasm32-unknown-unknown/release/{name}.d" for name in ("kv", "lua", "simulator", "playground")),
        # The pages share their styles and scripts with those that explain a failure.
        (*CARGO, *BUGS, "sim/Cargo.toml", "sim/build.rs", "web", "src/adapters/explain", "*rustfmt.toml"),
    ),
}


def in_run(name: str, builds: tuple[str, ...], *reads: str, needs_programs: bool = False) -> Step:
    return Step(".ci/run", (f"step_{name}",), builds, reads, needs_programs=needs_programs)


# The builds that the cache keeps, and the steps that `.ci/run` can skip. Its other steps always run.
RUN = {
    "simulators": Step(
        ".ci/builds",
        ("build_simulators",),
        ("simulator", "checker"),
        products=("target/simulators", "target/sources/simulator.json", "target/sources/checker.json"),
    ),
    "modules": Step(
        ".ci/run",
        ("build_web",),
        ("modules",),
        needs_programs=True,
        products=("web/js/*.wasm", "web/dist", "web/node_modules", "target/sources/modules.json"),
    ),
    "ignored": in_run("ignored", ("program",), *TESTS, ".ci/rustdoc", needs_programs=True),
    "bindings": in_run(
        "bindings",
        ("program",),
        *(*ENGINE, *INSTALL, *SCRIPTS_OF_TESTS, ".ci/bindings", "bindings", "benches", "examples", "LICENSE-*", "*rustfmt.toml"),
        *("docs/calls.md", "docs/drivers.md", "docs/explore.md"),
        needs_programs=True,
    ),
    "tutorial": in_run(
        "tutorial",
        ("program", "simulator"),
        *(*PAGES, ".ci/tutorial", ".ci/operations", "bugs", "examples", "sim"),
        needs_programs=True,
    ),
    "sim": in_run("sim", ("simulator",), "sim/corpus"),
    "madsim": in_run("madsim", ("simulator",)),
    "shrinking": in_run("shrinking", ("simulator",), "sim/tests/shrunk_bugs.py"),
    "proof": in_run("proof", ("simulator",), "models/proof", "!models/proof/README.md", ".ci/install"),
    "web": in_run("web", ("program", "simulator", "modules"), *SCRIPTS_OF_TESTS, "docs/web.md", needs_programs=True),
    "models": in_run("models", ("simulator", "checker")),
}


def in_deep(name: str, build: str, *reads: str) -> Step:
    return Step(".ci/deep-steps", (build, name), reads=reads)


def in_simulator(name: str, *reads: str) -> Step:
    return Step(".ci/deep-steps", ("build_simulators", name), ("simulator",), reads)


# The first function of each step builds what the second one needs.
DEEP = {
    # The fuzz targets use helpers of the tests, but start no process.
    "fuzz": in_deep("fuzz", "build_fuzz", *ENGINE, "fuzz", "!fuzz/README.md", "tests/support", "!tests/support/processes"),
    "programs": in_simulator("programs"),
    "nodes": in_simulator("nodes"),
    "links": in_simulator("links"),
    "rollouts": in_simulator("rollouts"),
    "seeds": in_simulator("seeds"),
    "mutants": in_simulator("mutants"),
    "madsim-mutants": in_simulator("madsim-mutants"),
    "blind": in_simulator("blind"),
    "shrinking": in_simulator("shrinking", "sim/tests/shrunk_bugs.py"),
    "models": Step(
        ".ci/deep-steps",
        ("build_simulators", "models"),
        ("checker",),
        # The features that the models select contain nothing of these four wings, and no gossip.
        never_runs=("src/network", "src/stores", "src/api", "src/tools", "src/core/gossip", "bugs/gossip"),
    ),
    "guards": in_deep("guards", "install_programs", "models/proof", "!models/proof/README.md"),
    "replays": in_simulator("replays", "models/proof", "!models/proof/README.md"),
    "searches": in_deep("searches", "build_tests", *TESTS),
    "slow": in_deep("slow", "build_tests", *TESTS),
    "interpreters": in_deep("interpreters", "build_bindings", *ENGINE, *INSTALL, *SCRIPTS_OF_TESTS, "bindings", "examples"),
    "bugs": in_deep("bugs", "build_bugs", *TESTS),
    "upgrade": in_deep("upgrade", "build_tests", *TESTS, ".ci/old-release"),
    "power": in_deep("power", "build_tests", *ENGINE, *INSTALL, ".ci/power", "tests/node/power", "tests/surfaces/cli_fuzz"),
    "outages": in_deep("outages", "build_release", *ENGINE, "examples/stores", "!examples/stores/*.md"),
    "move": in_deep("move", "build_release", *ENGINE, ".ci/move"),
    "frameworks": in_deep(
        "frameworks", "build_bindings", *ENGINE, "bindings/Cargo.*", "bindings/core", "bindings/python", "!*.md"
    ),
    "api": in_deep("api", "true", *ENGINE, "bugs", "sim", "models", "!models/proof", ".ci/old-programs", "!*.md"),
    "package": in_deep(
        "package",
        "true",
        *(*ENGINE, ".ci/hosts", ".ci/package", "*/Cargo.toml", "examples", "README.md", "docs/embedding.md", "LICENSE-*"),
        *("tests/crdt", "tests/engine", "tests/raft", "tests/support"),
    ),
    "workspaces": in_deep("workspaces", "true", *ENGINE, "fuzz", "benches", "tests/support", "*rustfmt.toml", "!*.md"),
    "release": in_deep("release", "true", *ENGINE),
    "platforms": in_deep("platforms", "true", *EVERYTHING, "!docs", "!README.md", "!CHANGELOG.md", "!CONTRIBUTING.md"),
    "dist": in_deep("dist", "build_files", *SHIPPED),
    "sources": in_deep("sources", "build_files", *SHIPPED),
}
