//! The command line of `cargo xtask scenarios`.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::path::Path;

use dolmen_harness::options::{self, Flag};

use crate::plan::NO_BUILD;
use crate::run::{Arguments, Result};

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Request {
    /// Suites or scenarios, in which `*` stands for any text.
    pub names: Vec<String>,
    pub is_ci: bool,
    pub only_lists: bool,
    pub is_built: bool,
    pub draw: Option<NonZeroUsize>,
    /// The options for the scenarios themselves.
    pub variables: BTreeMap<String, String>,
}

impl Request {
    pub fn parse(arguments: &[String]) -> Result<Self> {
        let mut request = Self::default();
        let mut arguments = Arguments::new(arguments);
        while let Some(name) = arguments.next_name() {
            match name {
                "--ci" => request.is_ci = true,
                "--list" => request.only_lists = true,
                NO_BUILD => request.is_built = true,
                "--draw" => request.draw = Some(arguments.parsed(name)?),
                "--path" => {
                    let folder = std::path::absolute(arguments.value(name)?).map_err(|error| error.to_string())?;
                    let path = format!("{}:{}", folder.display(), std::env::var("PATH").unwrap_or_default());
                    request.variables.insert("PATH".to_owned(), path);
                }
                "--suite" => request.names.push(arguments.value(name)?.to_owned()),
                "--only" => {
                    let suite = request.names.pop().ok_or("--only must follow the name of a suite")?;
                    request.names.extend(arguments.value(name)?.split(',').map(|part| format!("{suite}::{part}")));
                }
                _ if name.starts_with('-') => request.take_option(name, &mut arguments)?,
                _ => request.names.push(name.to_owned()),
            }
        }
        if request.is_ci {
            request.set(&options::QUICK, "1");
        }
        if request.names.is_empty() {
            if !request.is_ci && !request.only_lists {
                return Err("name a suite or a scenario, or give --ci; --list prints the names".into());
            }
            request.names.push("*".to_owned());
        }
        Ok(request)
    }

    fn take_option(&mut self, name: &str, arguments: &mut Arguments<'_>) -> Result {
        let flag = options::ALL.iter().find(|flag| flag.name == name).ok_or(format!("unknown argument {name}"))?;
        let value = if flag.placeholder.is_empty() { "1" } else { arguments.value(name)? };
        if flag.placeholder == options::PATH || name == options::FROM.name && Path::new(value).is_file() {
            // The tests run in another folder.
            let path = std::fs::canonicalize(value).map_err(|error| format!("{name} {value}: {error}"))?;
            self.set(flag, &path.to_string_lossy());
        } else {
            self.set(flag, value);
        }
        Ok(())
    }

    pub fn get(&self, flag: &Flag) -> Option<&str> {
        self.variables.get(&flag.variable()).map(String::as_str)
    }

    pub fn set(&mut self, flag: &Flag, value: &str) {
        self.variables.insert(flag.variable(), value.to_owned());
    }

    pub fn seed(&self) -> Result<u64> {
        let Some(text) = self.get(&options::SEED) else { return Ok(options::DEFAULT_SEED) };
        text.parse().map_err(|error| format!("invalid --seed {text:?}: {error}"))
    }

    /// Refuses an option that `suite` would ignore.
    pub fn check_options(&self, suite: &str) -> Result {
        let mut given = options::ALL.iter().filter(|flag| self.get(flag).is_some());
        match given.find(|flag| !flag.suites.is_empty() && !flag.suites.contains(&suite)) {
            Some(flag) => {
                Err(format!("{} is not for the suite {suite}, only for {}", flag.name, flag.suites.join(", ")))
            }
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Request> {
        Request::parse(&line.split_whitespace().map(str::to_owned).collect::<Vec<_>>())
    }

    #[test]
    fn the_flags_suite_and_only_give_names() -> Result {
        assert_eq!(parse("--suite metrics")?, parse("metrics")?);
        assert_eq!(parse("kube --only nodes,chart")?, parse("kube::nodes kube::chart")?);
        Ok(())
    }

    #[test]
    fn no_argument_is_ignored() -> Result {
        for line in ["", "--quick", "--only quota", "shadow --typo", "shadow --server /absent", "shadow --draw 0"] {
            assert!(parse(line).is_err(), "{line}");
        }
        let request = parse("e2e shadow --run typo")?;
        assert_eq!(request.check_options("e2e"), Ok(()));
        assert!(request.check_options("shadow").is_err());
        Ok(())
    }
}
