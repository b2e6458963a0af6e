//! Compiles released sources against the libraries of the workspace's test build.
//!
//! They go straight to `rustc`. A second Cargo workspace would compile every dependency again.

use crate::release::{cargo, read, root, run};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Compiled libraries by crate name.
pub(crate) struct Libraries {
    files: BTreeMap<String, PathBuf>,
    search_paths: Vec<String>,
}

/// A package of a released tree.
pub(crate) struct Package {
    pub(crate) name: String,
    pub(crate) directory: PathBuf,
    manifest: toml::Table,
}

impl Libraries {
    /// Asks Cargo, with the features of `cargo xtask test`; after that command nothing is compiled
    /// here.
    pub(crate) fn current() -> Self {
        // Selecting a test adds the features of the dev-dependencies.
        let arguments = "build --workspace --exclude xtask --all-features --lib --test compat --message-format json";
        Self::from_messages(&run(cargo(root()).args(arguments.split(' '))))
    }

    /// Finds each crate's library file in Cargo's JSON messages, one per line.
    fn from_messages(messages: &str) -> Self {
        let (mut built, mut search_paths) = (BTreeMap::<_, Vec<_>>::new(), Vec::new());
        for line in messages.lines() {
            let message: Value = serde_json::from_str(line).unwrap();
            let list = |field: &str| {
                let items = message[field].as_array().into_iter().flatten();
                items.filter_map(Value::as_str)
            };
            search_paths.extend(list("linked_paths").map(|path| format!("-L{path}")));
            let find = |suffix| list("filenames").find(|file| file.ends_with(suffix));

            // Cargo reports a workspace member's `.rlib` as a copy without the hash, so derive it
            // from the metadata.
            let library = find(".rmeta").map(|file| Path::new(file).with_extension("rlib"));
            if let Some(file) = library.or(find(std::env::consts::DLL_SUFFIX).map(PathBuf::from)) {
                search_paths.push(format!("-Ldependency={}", file.parent().unwrap().display()));
                let name = message["target"]["name"].as_str().unwrap().to_owned();
                built.entry(name).or_default().push(file);
            }
        }

        // A crate that macros use too is built twice.
        // The application's metadata names the copy that fits by its hash.
        let application = &built["app_bootstrap"][0];
        let linked = fs::read(application.with_extension("rmeta")).unwrap();
        let linked = String::from_utf8_lossy(&linked);
        let is_linked = |file: &PathBuf| {
            let stem = file.file_stem().unwrap().to_string_lossy();
            linked.contains(stem.rsplit('-').next().unwrap())
        };

        let choose = |(name, mut files): (String, Vec<PathBuf>)| {
            let index = files.iter().position(is_linked).unwrap_or(0);
            (name, files.swap_remove(index))
        };
        Self { files: built.into_iter().map(choose).collect(), search_paths }
    }

    /// The `--extern` option for a crate.
    pub(crate) fn link(&self, name: &str) -> Option<String> {
        let file = self.files.get(name)?;
        Some(format!("--extern={name}={}", file.display()))
    }

    /// Compiles one source of a package with the dependencies in its manifest.
    pub(crate) fn rustc(&self, package: &Package, source: &str) -> Command {
        self.on_source("rustc", package, source)
    }

    /// Runs `rustc` or `rustdoc` on a package's library, with every feature that users may enable.
    /// The feature `qualification` is only for tests.
    pub(crate) fn library(&self, tool: &str, package: &Package) -> Command {
        let mut command = self.on_source(tool, package, "src/lib.rs");
        let features = package.keys("features");
        let features = features.filter(|name| *name != "qualification");
        command
            .args(["--crate-type=lib", "--crate-name", &package.name])
            .args(features.map(|name| format!("--cfg=feature=\"{name}\"")));
        command
    }

    /// Prepares `tool` for one source file as Cargo would: with the package's dependencies, Cargo's
    /// variables, and those that its build script sets.
    fn on_source(&self, tool: &str, package: &Package, source: &str) -> Command {
        let dependencies = ["dependencies", "dev-dependencies", "build-dependencies"]
            .into_iter()
            .flat_map(|section| package.keys(section));

        let mut command = self.tool(tool);
        command
            .current_dir(&package.directory)
            .env("CARGO_MANIFEST_DIR", &package.directory)
            .env("CARGO_TARGET_TMPDIR", &package.directory)
            .env("OUT_DIR", &package.directory)
            .env("CARGO_PKG_VERSION", env!("CARGO_PKG_VERSION"))
            .arg(source)
            .args(dependencies.filter_map(|name| self.link(&name.replace('-', "_"))));

        if source != "build.rs" && package.directory.join("build.rs").exists() {
            let output = self.run_build_script(package);
            let variables = output
                .lines()
                .filter_map(|line| line.strip_prefix("cargo::rustc-env=")?.split_once('='));
            command.envs(variables);
        }
        command
    }

    fn run_build_script(&self, package: &Package) -> String {
        let script = package.directory.join("build-script");
        if !script.exists() {
            run(self.rustc(package, "build.rs").arg("-o").arg(&script));
        }
        run(Command::new(script).current_dir(&package.directory).env("OUT_DIR", &package.directory))
    }

    /// The toolchain beside Cargo built the libraries; a release's toolchain file may name another.
    fn tool(&self, name: &str) -> Command {
        let mut command = Command::new(Path::new(env!("CARGO")).with_file_name(name));
        command.args(["--edition=2024", "--cap-lints=allow"]).args(&self.search_paths);
        command
    }
}

impl Package {
    pub(crate) fn at(directory: PathBuf) -> Self {
        let manifest: toml::Table = read(directory.join("Cargo.toml")).parse().unwrap();
        let name = manifest["package"]["name"].as_str().unwrap();
        Self { name: name.replace('-', "_"), directory, manifest }
    }

    /// A tree's library packages. Development tools and macros are left out.
    pub(crate) fn all(tree: &Path) -> Vec<Self> {
        let workspace: toml::Table = read(tree.join("Cargo.toml")).parse().unwrap();
        let members = workspace["workspace"]["members"].as_array().unwrap().iter();

        members
            .filter_map(toml::Value::as_str)
            .filter(|member| !member.starts_with("xtask"))
            .map(|member| Self::at(tree.join(member)))
            .filter(|package| package.keys("lib").all(|key| key != "proc-macro"))
            .collect()
    }

    fn keys(&self, section: &str) -> impl Iterator<Item = &String> + use<'_> {
        let table = self.manifest.get(section).and_then(toml::Value::as_table);
        table.into_iter().flat_map(toml::Table::keys)
    }
}
