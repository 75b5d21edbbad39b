//! The replicas in the output of `kontiki status` and `kontiki member list`.

use kontiki_client::grpc::FreeBytes;
use kontiki_client::health;
use kontiki_io::output;
use kontiki_io::style::Style;
use kontiki_proto::cluster::Member;
use serde_json::{Value, json};

/// The free space below which a disk counts as low.
pub const LOW_DISK_BYTES: u64 = 2 << 30;

pub fn members_json(members: &[Member], free: &FreeBytes) -> Value {
    let member = |member: &Member| {
        let mut json = health::member_json(member);
        json["freeBytes"] = json!(free.get(&member.id));
        json
    };
    members.iter().map(member).collect()
}

pub fn print_members(members: &[Member], free: &FreeBytes) {
    let row = |member: &Member| {
        let role = match (member.leader, member.voter) {
            (true, _) => "leader",
            (false, true) => "follower",
            (false, false) => "learner",
        };
        let matched = member.matched_index;
        let state = if member.away {
            Style::Bad.of("away")
        } else if health::is_catching_up(member, members) {
            Style::Warning.of("behind")
        } else {
            Style::Good.of("up")
        };
        let free = match free.get(&member.id) {
            Some(&bytes @ ..LOW_DISK_BYTES) => Style::Warning.of(output::size(bytes)),
            Some(&bytes) => output::size(bytes).into(),
            None => "-".into(),
        };
        vec![
            member.id.to_string().into(),
            member.name.as_str().into(),
            role.into(),
            member.peer_endpoint.as_str().into(),
            member.api_endpoint.as_str().into(),
            matched.map_or_else(|| "-".into(), |it| it.to_string().into()),
            state,
            free,
        ]
    };
    let rows: Vec<_> = members.iter().map(row).collect();
    let headers = ["ID", "NAME", "ROLE", "PEER", "API", "MATCHED", "STATE", "FREE"];
    output::styled_table(&headers, &rows);
}

/// Returns red if there is no quorum, and yellow if a voter is away or catching up.
pub fn quorum_style(members: &[Member]) -> Style {
    let voters = members.iter().filter(|member| member.voter);
    match voters.clone().filter(|member| member.away).count() {
        0 if voters.clone().any(|it| health::is_catching_up(it, members)) => Style::Warning,
        0 => Style::Good,
        n_away if n_away * 2 < voters.count() => Style::Warning,
        _ => Style::Bad,
    }
}
