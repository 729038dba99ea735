//! Reads this machine's firewall rules. They are only matched by port and address, not evaluated, so a rule is used
//! only to explain a connection that has already failed.

use std::process::Command;

use dolmen_host::host_root;
use dolmen_host::setup::socket_address;

const MAX_RULES: usize = 10_000;

/// A rule that accepts, drops or rejects packets.
pub struct Rule {
    pub text: String,
    /// The command that deletes it.
    pub removal: Vec<String>,
    /// For a default-deny rule: a command that opens a port ahead of the rule, with the placeholder `PORT`.
    open_command: Vec<String>,
}

/// The firewall rules; empty without root privileges, or without `iptables-save` and `nft`.
pub fn rules() -> Vec<Rule> {
    if !host_root().is_empty() {
        return Vec::new();
    }
    let output = |program: &str, arguments: &[&str]| {
        let output = Command::new(program).args(arguments).output();
        output.map(|it| String::from_utf8_lossy(&it.stdout).into_owned()).unwrap_or_default()
    };
    parse(&(output("iptables-save", &[]) + &output("nft", &["--handle", "--terse", "list", "ruleset"])))
}

fn parse(listing: &str) -> Vec<Rule> {
    let (mut rules, mut family, mut table, mut chain) = (Vec::new(), "", "", "");
    let mut is_input = false;
    for line in listing.lines() {
        let words: Vec<&str> = line.split_whitespace().collect();
        let mut removal = Vec::new();
        match words[..] {
            [name] if name.starts_with('*') => table = &name[1..],
            ["-A", ref rule @ ..] => removal = [&["iptables", "-t", table, "-D"], rule].concat(),
            ["table", kind, name, ..] => (family, table) = (kind, name),
            ["chain", name, ..] => (chain, is_input) = (name, false),
            ["type", _, "hook", hook, ..] => is_input = hook == "input",
            [.., "#", "handle", handle] => {
                removal = vec!["nft", "delete", "rule", family, table, chain, "handle", handle]
            }
            _ => {}
        }
        let open_command = match words[..] {
            [":INPUT", "DROP", ..] | ["-A", "INPUT", "-j", "DROP" | "REJECT", ..] => {
                "iptables -I INPUT -p tcp --dport PORT -j ACCEPT".to_owned()
            }
            ["drop" | "reject", ..] | ["counter", _, _, _, _, "drop" | "reject", ..] | [.., "policy", "drop;"]
                if is_input =>
            {
                format!("nft insert rule {family} {table} {chain} tcp dport PORT accept")
            }
            _ => String::new(),
        };
        let rule = Rule {
            text: words.join(" "),
            removal: removal.into_iter().map(str::to_owned).collect(),
            open_command: open_command.split_whitespace().map(str::to_owned).collect(),
        };
        let decides = !rule.removal.is_empty() && ["accept", "drop", "reject"].iter().any(|it| rule.has(it));
        if (decides || !rule.open_command.is_empty()) && rules.len() < MAX_RULES {
            rules.push(rule);
        }
    }
    rules
}

impl Rule {
    fn names_a_port(&self) -> bool {
        ["dport", "sport", "dports", "sports"].iter().any(|word| self.has(word))
    }

    fn has(&self, word: &str) -> bool {
        self.text.split([' ', ',', '/', '-', ':']).any(|own| own.eq_ignore_ascii_case(word))
    }
}

/// The rules that block the port or the whole host of a URL. Empty if a rule that accepts it comes first.
pub fn blocking<'r>(rules: &'r [Rule], url: &str) -> Vec<&'r Rule> {
    let port = url.rsplit(':').next().unwrap_or_default();
    let ip = socket_address(url).map(|address| address.ip().to_string());
    let matches = |rule: &&Rule| match rule.names_a_port() {
        true => rule.has(port),
        false => ip.as_ref().is_some_and(|ip| rule.has(ip)),
    };
    rules.iter().filter(matches).take_while(|rule| !rule.has("accept")).collect()
}

/// The rule that refuses all incoming packets, and the command that opens `port`. `None` if a rule accepts that port, or
/// everything from some source.
pub fn default_deny<'r>(rules: &'r [Rule], port: &str) -> Option<(&'r Rule, Vec<String>)> {
    let names_source = |rule: &Rule| ["saddr", "s", "iif", "iifname", "i"].iter().any(|word| rule.has(word));
    let may_admit = |rule: &Rule| match rule.names_a_port() {
        true => rule.has(port),
        false => names_source(rule) && !rule.has("lo") && !rule.has("\"lo\""),
    };
    if rules.iter().any(|rule| rule.has("accept") && may_admit(rule)) {
        return None;
    }
    let rule = rules.iter().find(|rule| !rule.open_command.is_empty())?;
    Some((rule, rule.open_command.iter().map(|word| if word == "PORT" { port } else { word }.to_owned()).collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_counts_unless_an_exception_precedes_it() {
        let removal = |listing| Some(blocking(&parse(listing), "http://10.0.0.2:2380").first()?.removal.join(" "));
        let nft = "table inet t {\nchain c {\ntcp dport { 2379, 2380 } reject # handle 4";
        assert_eq!(removal(nft).unwrap(), "nft delete rule inet t c handle 4");
        assert_eq!(
            removal("*filter\n-A IN -s 10.0.0.2/32 -j DROP").unwrap(),
            "iptables -t filter -D IN -s 10.0.0.2/32 -j DROP"
        );
        assert_eq!(removal("-A IN -s 10.0.0.0/24 --dport 2380 -j ACCEPT\n-A IN --dport 2380 -j DROP"), None);
        assert_eq!(removal("-A IN -s 10.0.0.2/32 --dport 22 -j DROP"), None);
    }
}
