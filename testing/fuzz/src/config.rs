//! What a server is started with: the configuration file, the command line and the URLs in both.

use dolmen_env::Rng;
use dolmen_flags::values::Values;
use dolmen_flags::{all, file};
use dolmen_types::url::Url;

use crate::mutate::mutate;
use crate::{Reached, Target};

const FILES: &[&str] = &[
    "name: a\ndata-dir: \"/d\"\nlisten-client-urls: https://127.0.0.1:2379,http://[::1]:2382\nheartbeat-interval: 0x64\n\
     quota-backend-bytes: 8_000_000_000\npre-vote: off\nlog-outputs: [stderr, 'stdout']\nwarning-apply-duration: 5000000000\n\
     client-transport-security:\n  cert-file: /c\n  client-cert-auth: yes\n\
     discovery-config: {client: {secure: {insecure-transport: false}, endpoints: [a, b]}}\n",
    "{\"name\": \"json\", \"snapshot-count\": 1e4, \"max-learners\": 1, \"corrupt-check-time\": -1}",
    "a: &a [x, *b]\nb: &b {<<: *a, ? [k] : !t v}\nname: |-\n  a\n  b\n---\nname: >\n  c\n",
];
const URLS: &str = "http://127.0.0.1:2379,HTTPS://[::1]:0,unix:///run/x,unixs:x,http://example.com:80/";
const WORDS: &str = "--name=a\n-data-dir\nd\n--auto-tls\n--heartbeat-interval\n0x64\n--election-timeout=1000\n\
                     --corrupt-check-time=1h2m3.5s\n--listen-client-urls=http://127.0.0.1:1\n--experimental-initial-corrupt-check";

pub struct Config;

impl Target for Config {
    fn case(&mut self, rng: &mut Rng) -> Reached {
        let damaged = |rng: &mut Rng, text: &str| {
            let mut bytes = text.as_bytes().to_vec();
            mutate(rng, &mut bytes);
            String::from_utf8_lossy(&bytes).into_owned()
        };
        let values = match rng.below(4) {
            0 => {
                let Ok(urls) = Url::parse_list(&damaged(rng, URLS)) else { return Reached::Refused };
                let shown: Vec<String> = urls.iter().map(ToString::to_string).collect();
                assert_eq!(Url::parse_list(&shown.join(",")), Ok(urls), "{shown:?}");
                return Reached::Accepted;
            }
            1 => Values::of_arguments(damaged(rng, WORDS).split('\n').map(str::to_owned)).ok(),
            _ => {
                let file = *rng.pick(FILES);
                file::parse(&damaged(rng, file)).ok()
            }
        };
        let Some(values) = values else { return Reached::Refused };
        // Whoever reads a value finds what its flag takes.
        for flag in all().filter(|flag| values.is_given(flag.name)) {
            let value = values.text(flag.name);
            assert_eq!(flag.check(value), Ok(()), "{}: {value:?}", flag.name);
        }
        Reached::Accepted
    }
}
