//! `cluster rescue`: shows what to do when a cluster has lost its quorum. etcdctl has no such command.

use dolmen_cli::json::{self, Object};
use dolmen_cli::shell::Suggestion;
use dolmen_cli::{Call, Command, Failure, escape};
use dolmen_proto::etcdserverpb as pb;
use dolmen_types::{TIMELINE_CONFLICT, hex_id};
use dolmen_utl::RESCUE;
use tokio::task::JoinSet;

use super::space::columns;
use crate::connect::{self, Limit, Options};
use crate::hints;
use crate::output::{Format, write_stdout};

/// `cluster`
pub static COMMAND: Command = Command {
    usage: "cluster <subcommand>",
    short: "Helps a cluster that has lost its quorum. Use `etcdctl cluster --help` to see subcommands",
    // Hidden, because etcdctl does not have it and the help texts are compared.
    hidden: true,
    commands: &[&BY_MEMBERS],
    ..Command::NEW
};

static BY_MEMBERS: Command = Command {
    usage: "rescue [data dir or backup repository]...",
    short: "Tells which of the members that are left goes on without the others, and how",
    long: "Tells which of the members that are left goes on without the others, and how.\n\n\
           Without a directory it asks the members that still answer, and says what to run where. With the data directories of\n\
           members that are stopped it is `etcdutl rescue`.\n",
    flags: RESCUE.flags,
    run: Some(run),
    ..Command::NEW
};

/// A member, and its status if it responds.
type Asked = (pb::Member, Option<pb::StatusResponse>);

fn run(call: &Call) -> Result<(), Failure> {
    if let Some(rescue) = RESCUE.run.filter(|_| !call.args().is_empty()) {
        return rescue(call);
    }
    if call.boolean("apply") {
        let failure = Failure::new(2, "--apply needs the data directories of members that are stopped");
        return Err(failure.hint("without both, this command says which member to stop"));
    }
    connect::block_on(async {
        // Logging in needs a quorum; these requests need no login.
        let options = Options { auth: None, ..Options::read(call).await? };
        let link = options.link(Limit::Command).await?;
        let members = link.client.member_list(false).await.map_err(|error| hints::failure(&error))?.members;
        let mut answers = JoinSet::new();
        for member in members {
            let clients: Vec<_> = member.client_ur_ls.iter().map(|url| link.client.at(url)).collect();
            answers.spawn(async move {
                for client in clients {
                    if let Ok(status) = client.status().await {
                        return (member, Some(status));
                    }
                }
                (member, None)
            });
        }
        let mut asked = answers.join_all().await;
        asked.sort_by(|(one, _), (other, _)| (&one.name, one.id).cmp(&(&other.name, other.id)));
        let mut errors = asked.iter().filter_map(|(_, status)| status.as_ref()).flat_map(|status| &status.errors);
        if let Some(conflict) = errors.find(|error| error.starts_with(TIMELINE_CONFLICT)) {
            return Err(Failure::new(4, conflict.clone()).hint(
                "decide which timeline to keep, and stop the members of the other. If those that remain have no quorum, run \
                 `etcdutl rescue` on one of their data directories",
            ));
        }
        let text = match link.printer.format() {
            Format::Simple => columns(&HEADINGS, &asked.iter().map(row).collect::<Vec<_>>()) + &advice(&asked),
            Format::Json => json::list(asked.iter().map(object)) + "\n",
            _ => return Err(link.printer.unsupported()),
        };
        write_stdout(text.as_bytes())
    })
}

const HEADINGS: [&str; 4] = ["member", "term", "index", "revision"];

fn revision(status: &pb::StatusResponse) -> i64 {
    status.header.as_ref().map_or(0, |header| header.revision)
}

fn row((member, status): &Asked) -> Vec<String> {
    match status {
        None => vec![member.name.clone(), "does not answer".to_owned()],
        Some(status) => {
            let numbers = [status.raft_term.to_string(), status.raft_index.to_string(), revision(status).to_string()];
            std::iter::once(member.name.clone()).chain(numbers).collect()
        }
    }
}

fn object((member, status): &Asked) -> String {
    let object = Object::new().text("member", &member.name).text("member_id", &hex_id(member.id));
    let object = object.boolean("answers", status.is_some());
    let Some(status) = status else { return object.end() };
    let object = object.uint("raft_term", status.raft_term).uint("raft_index", status.raft_index);
    object.int("revision", revision(status)).text("leader", &hex_id(status.leader)).end()
}

fn advice(asked: &[Asked]) -> String {
    let alive = || asked.iter().filter_map(|(member, status)| Some((member, status.as_ref()?)));
    if let Some((_, status)) = alive().find(|(_, status)| status.leader != 0) {
        let leader = asked.iter().find(|(member, _)| member.id == status.leader);
        let name = leader.map_or_else(|| hex_id(status.leader), |(member, _)| escape::name(&member.name));
        let [remove, add] =
            ["etcdctl member remove NAME", "etcdctl member add NAME --peer-urls=URL"].map(Suggestion::here);
        return format!(
            "The cluster has a leader, {name}, and so a majority: nothing has to be rescued. A member that is lost is replaced with \
             `{remove}` and `{add}`.\n"
        );
    }
    let Some((best, _)) = alive().max_by_key(|(_, status)| (status.raft_index, status.raft_term)) else {
        return "No member answers. Where their data directories are: etcdutl rescue DATA-DIR...\n".to_owned();
    };
    format!(
        "The cluster has no leader. Start the members that do not answer, if that can be done: nothing is lost then. If more than\n\
         half of them are gone for good, let {name} go on alone, which holds most. On its machine, with its server stopped:\n  \
         etcdutl rescue DATA-DIR            (what it holds)\n  \
         etcdutl rescue DATA-DIR --apply    (start {name} again then; it says how the others come back)\n",
        name = escape::name(&best.name)
    )
}
