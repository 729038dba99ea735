//! Reads the conditions that a member reports.

use std::time::Duration;

use dolmen_client::{Client, Code, Error, pb};
use dolmen_types::conditions::{Kind, Report};

/// Asks the client's first endpoint. Works without a quorum, and before the member serves clients.
///
/// # Errors
/// `Unimplemented` on etcd and on releases without conditions; the member refuses the caller, or does not answer in time.
pub async fn fetch(client: &Client, limit: Duration) -> Result<Report, Error> {
    let page = tokio::time::timeout(limit, client.conditions_page()).await.map_err(|_| Error::deadline())??;
    match page.status {
        200 => serde_json::from_slice(&page.body)
            .map_err(|error| Error::client(format!("cannot parse the member's conditions: {error}"))),
        401 => Err(Error::status(Code::Unauthenticated, String::from_utf8_lossy(&page.body).trim_end())),
        404 => Err(Error::status(Code::Unimplemented, "the member reports no conditions")),
        status => Err(Error::client(format!("cannot read the member's conditions: HTTP status {status}"))),
    }
}

/// The entry in `status.errors` that corresponds to this kind of condition.
pub fn in_status(status: &pb::StatusResponse, kind: Kind) -> Option<&str> {
    status.errors.iter().map(String::as_str).find(|error| Kind::of_error(error) == Some(kind))
}

/// The member list of a report; `None` before the member has one.
pub fn member_list(report: &Report) -> Option<pb::MemberListResponse> {
    let members = report.members.iter().map(|member| pb::Member {
        id: member.id,
        name: member.name.clone(),
        peer_ur_ls: member.peer_urls.clone(),
        client_ur_ls: member.client_urls.clone(),
        is_learner: member.learner,
    });
    (!report.members.is_empty())
        .then(|| pb::MemberListResponse { header: Some(header(report)), members: members.collect() })
}

/// Builds a status from the fields that a report has: the log position, the leader and the errors.
pub fn partial_status(report: &Report) -> pb::StatusResponse {
    let errors = Kind::IN_STATUS.into_iter().flat_map(|kind| report.of(kind));
    pb::StatusResponse {
        header: Some(header(report)),
        leader: report.leader,
        raft_term: report.term,
        raft_index: report.committed,
        errors: errors.map(|condition| condition.evidence.clone()).collect(),
        ..Default::default()
    }
}

fn header(&Report { cluster_id, member_id, revision, term, .. }: &Report) -> pb::ResponseHeader {
    pb::ResponseHeader { cluster_id, member_id, revision, raft_term: term }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};

    use dolmen_client::Config;

    use super::*;

    #[tokio::test]
    async fn a_password_for_tls_is_not_sent_in_plain_text() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        // Refuses each request, and returns its headers as the reason.
        std::thread::spawn(move || {
            for mut stream in listener.incoming().map_while(Result::ok) {
                let lines = BufReader::new(&stream).lines().map_while(Result::ok);
                let head: String = lines.take_while(|line| !line.is_empty()).collect();
                write!(stream, "HTTP/1.1 401 No\r\ncontent-length: {}\r\n\r\n{head}", head.len()).ok();
            }
        });
        for (named, is_sent) in [(url.replace("http:", "https:"), false), (url.clone(), true)] {
            let config = Config { user: Some(("root".into(), "secret".into())), ..Config::new([named]) };
            let client = Client::connect_lazily(config).unwrap().at(&url);
            let error = fetch(&client, Duration::from_secs(30)).await.unwrap_err();
            assert_eq!((error.code(), error.message().contains("Basic")), (Code::Unauthenticated, is_sent));
        }
    }
}
