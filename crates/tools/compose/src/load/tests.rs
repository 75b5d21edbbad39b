//! Compares the loader with `docker-compose config`, whose answers to `tests/*.txt` are recorded in
//! `tests/*.json`.
//!
//! Where Docker Compose 5 is in `PEER_BIN` or on `PATH`, it is asked again, and `UPDATE_GOLDEN=1`
//! records its answers. `COMPOSE_PROJECTS` can name a folder of further projects, or of links to
//! them, to compare on.

mod case;
mod limits;
mod oracle;

use std::path::Path;

use serde_json::{Map, Value};

use self::case::Case;
use self::oracle::Oracle;
use super::*;

/// The answer to a project that is not valid.
const REFUSED: &str = "refused";

/// What the loader says about a project, in the form of [`Oracle::answer`], and its error or its
/// warnings.
fn answer(options: &Options) -> (Value, String) {
    let warnings = Warnings::default();
    match load(options, &warnings) {
        Ok(loaded) => (oracle::comparable(loaded.document), warnings.into_vec().join("\n")),
        Err(error) => (REFUSED.into(), format!("{error:#}")),
    }
}

/// The places where two answers differ.
fn differences(path: &str, found: Option<&Value>, expected: Option<&Value>) -> Vec<String> {
    match (found, expected) {
        _ if found == expected => Vec::new(),
        (Some(Value::Object(found)), Some(Value::Object(expected))) => {
            let keys = found.keys().chain(expected.keys().filter(|key| !found.contains_key(*key)));
            keys.flat_map(|key| {
                differences(&tree::join(path, key), found.get(key), expected.get(key))
            })
            .collect()
        }
        _ => {
            let [found, expected] =
                [found, expected].map(|it| it.map_or("nothing".to_owned(), Value::to_string));
            vec![format!("{path}: {found:.300}, but Compose has {expected:.300}")]
        }
    }
}

fn compare_cases(topic: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/load/tests").join(topic);
    let cases = Case::parse_all(&std::fs::read_to_string(path.with_extension("txt")).unwrap());
    let golden = path.with_extension("json");
    let oracle = Oracle::find();
    let mut answers = Vec::new();
    for case in &cases {
        let folder = case.write();
        let options = case.options(&folder);
        let live = oracle.as_ref().map(|oracle| folder.anonymize(&oracle.answer(&options)));
        let (found, messages) = answer(&options);
        answers.push((case, folder.anonymize(&found), messages, live));
    }
    if oracle.is_some() && std::env::var_os("UPDATE_GOLDEN").is_some() {
        let lines = answers
            .iter()
            .map(|(case, .., live)| format!("{:?}: {}", case.name, live.as_ref().unwrap()));
        std::fs::write(&golden, format!("{{\n{}\n}}\n", lines.collect::<Vec<_>>().join(",\n")))
            .unwrap();
    }
    let recorded: Map<String, Value> =
        serde_json::from_slice(&std::fs::read(golden).unwrap()).unwrap();
    assert_eq!(recorded.len(), cases.len(), "record the answers again");
    let mut faults = Vec::new();
    for (case, found, messages, live) in answers {
        let name = &case.name;
        faults.extend(differences(name, Some(&found), recorded.get(name)));
        if live.is_some() {
            faults.extend(differences(
                &format!("{name} (recorded)"),
                recorded.get(name),
                live.as_ref(),
            ));
        }
        // A case that is refused must say why, or a typo in the case could be the reason.
        let is_explained = found != REFUSED || !case.messages.is_empty();
        if !is_explained
            || !case.messages.iter().all(|it| messages.contains(it))
            || messages.contains("canary")
        {
            faults.push(format!("{name}: expected {:?} in {messages:?}", case.messages));
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[test]
fn yaml_is_read_as_by_compose() {
    compare_cases("yaml");
}

#[test]
fn variables_are_resolved_as_by_compose() {
    compare_cases("variables");
}

#[test]
fn files_are_found_and_merged_as_by_compose() {
    compare_cases("files");
}

#[test]
fn keys_are_converted_and_refused_as_by_compose() {
    compare_cases("keys");
}

#[test]
#[cfg(system_tests)]
fn other_projects_are_read_as_by_compose() {
    let folder = std::env::var_os("COMPOSE_PROJECTS").expect("set COMPOSE_PROJECTS to a folder");
    let oracle = Oracle::find().expect("COMPOSE_PROJECTS needs Docker Compose 5");
    let mut projects: Vec<_> =
        std::fs::read_dir(folder).unwrap().map(|it| it.unwrap().path()).collect();
    projects.sort();
    let mut n_accepted = 0;
    let mut faults = Vec::new();
    for project in &projects {
        let options = case::isolated(project.canonicalize().unwrap());
        let (found, messages) = answer(&options);
        let expected = oracle.answer(&options);
        n_accepted += usize::from(expected != REFUSED);
        let name = project.file_name().unwrap().to_string_lossy();
        let found_faults = differences(&name, Some(&found), Some(&expected));
        faults.extend(
            found_faults
                .into_iter()
                .map(|it| if found == REFUSED { format!("{it} ({messages})") } else { it }),
        );
    }
    println!("Compose accepts {n_accepted} of {} projects", projects.len());
    assert!(n_accepted > 0);
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

fn load_case(text: &str) -> Loaded {
    let case = &Case::parse_all(&format!("=== case\n{text}"))[0];
    load(&case.options(&case.write()), &Warnings::default()).unwrap()
}

#[test]
fn the_result_keeps_what_config_does_not_print() {
    let loaded = load_case(
        "env: TOKEN=a$$b\n--- compose.yaml\nname: My.Shop\nservices:\n  \
         a: {image: a, volumes: ['data:/data'], secrets: [token]}\n  \
         b: {image: b, profiles: [debug], env_file: absent.env}\n\
         volumes: {data: {x-size: 5g}}\nsecrets: {token: {environment: TOKEN}}",
    );
    assert_eq!((&*loaded.name, &*loaded.former_name), ("myshop", "My.Shop"));
    assert_eq!(loaded.document["volumes"]["data"]["x-size"], "5g");
    assert_eq!(loaded.document["secrets"]["token"]["content"], "a$$b");
    assert_eq!(loaded.disabled["b"]["image"], "b");
}

#[test]
fn naming_a_service_activates_its_profiles() {
    let case = &Case::parse_all(
        "=== case\n--- compose.yaml\nservices:\n  a: {image: a}\n  \
         b: {image: b, profiles: [debug]}\n  c: {image: c, profiles: [other]}",
    )[0];
    let folder = case.write();
    let naming =
        |name: &str| answer(&Options { services: vec![name.to_owned()], ..case.options(&folder) });
    let enabled: Vec<String> =
        tree::fields(&naming("b").0["services"]).map(|(name, _)| name.clone()).collect();
    assert_eq!(enabled, ["a", "b"]);
    assert_eq!(naming("d").1, "there is no service \"d\"");
}

/// Windows PowerShell writes such files with `>`, and Compose refuses them.
#[test]
fn env_files_in_utf16_are_read() {
    let loaded = load_case(
        "--- compose.yaml\nservices: {a: {image: $IMAGE, env_file: .env}}\n--- .env utf16 crlf\nIMAGE=a\nCITY=Zürich",
    );
    assert_eq!(loaded.document["services"]["a"]["image"], "a");
    assert_eq!(loaded.document["services"]["a"]["environment"]["CITY"], "Zürich");
}

/// Without a line break after the last name, Compose makes that name the value of a variable that
/// has no name.
#[test]
fn a_name_alone_at_the_end_of_an_env_file_is_passed_on() {
    let loaded = load_case(
        "env: A=1\n--- compose.yaml\nservices: {a: {image: a, env_file: a.env}}\n--- a.env unterminated\nA",
    );
    assert_eq!(loaded.document["services"]["a"]["environment"], serde_json::json!({"A": "1"}));
}

#[test]
fn a_missing_file_is_an_error_of_its_own() {
    let case = &Case::parse_all("=== case\n")[0];
    let error = load(&case.options(&case.write()), &Warnings::default()).err().unwrap();
    assert!(error.is::<NoFile>(), "{error:#}");
}
