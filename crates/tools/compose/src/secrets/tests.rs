//! Tests of projects on servers, with the objects of one `up` as the cluster of the next.

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::api::core::v1::Secret;
use kontiki_client::typed::Decode as _;
use serde_json::{Value, json};

use super::change::{Change, Operation};
use super::*;
use crate::load::{Options, Variables};
use crate::names::{is_same, kind_of, name_of};

/// A project `shop` on a cluster of servers.
struct Shop {
    file: String,
    objects: Vec<Value>,
}

type Pairs<'a> = &'a [(&'a str, &'a str)];

fn variables(pairs: Pairs<'_>) -> Variables {
    pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

impl Shop {
    fn new(file: &str) -> Self {
        Self { file: format!("name: shop\n{file}"), objects: Vec::new() }
    }

    fn existing(&self) -> Existing {
        Existing::new("shop", "shop", self.objects.clone()).unwrap()
    }

    /// A new checkout with these files, and a shell with these variables.
    fn checkout(&self, files: Pairs<'_>, shell: Pairs<'_>) -> (tempfile::TempDir, Input) {
        let folder = tempfile::tempdir().unwrap();
        for (name, content) in [("compose.yaml", self.file.as_str())].iter().chain(files) {
            let path = folder.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, content).unwrap();
        }
        let input = Input::new(Options {
            current_dir: Some(folder.path().to_owned()),
            environment: Some(variables(shell)),
            ..Options::default()
        });
        (folder, input)
    }

    fn convert(&self, files: Pairs<'_>, shell: Pairs<'_>) -> Result<(Project, String)> {
        let (_folder, input) = self.checkout(files, shell);
        let existing = self.existing();
        let resolved = Resolved::new(&existing, &input, Purpose::Release)?;
        let mut project = crate::convert(resolved.loaded.clone(), &existing, &Warnings::default())?;
        let warnings = Warnings::default();
        resolved.complete(&mut project, &existing, &warnings)?;
        let mut notes = warnings.into_vec();
        notes.extend(migration::restart_note(&existing, &project));
        Ok((project, notes.join("\n")))
    }

    /// Returns the notes.
    fn up(&mut self, files: Pairs<'_>, shell: Pairs<'_>) -> String {
        let (project, notes) = self.convert(files, shell).unwrap();
        self.objects = project.objects().collect();
        notes
    }

    /// Deploys as the versions did that wrote values into pod templates.
    fn up_with_plain_values(&mut self, files: Pairs<'_>) {
        let (_folder, input) = self.checkout(files, &[]);
        let warnings = Warnings::default();
        let loaded = input.load(None, &warnings).unwrap();
        let project = crate::convert(loaded, &self.existing(), &warnings).unwrap();
        self.objects = project.objects().collect();
    }

    /// Returns the names of the Secrets of containers and files that have changed.
    fn change(&mut self, operation: Operation, file: Option<&str>) -> Result<Vec<String>> {
        let change = Change { operation, file: file.map(str::to_owned), timeout: Duration::ZERO };
        let plan = change::plan(&self.existing(), "shop", &change)?;
        let changed = plan.secrets.iter().filter(|it| !self.objects.contains(it));
        let changed = changed.map(|it| name_of(it).rsplit_once('-').unwrap().0.to_owned());
        let changed = changed.collect();
        for object in plan.secrets.into_iter().chain([plan.store]) {
            match self.objects.iter_mut().find(|it| is_same(it, &object)) {
                Some(stored) => *stored = object,
                None => self.objects.push(object),
            }
        }
        Ok(changed)
    }

    fn set(&mut self, name: &str, value: &str) -> Vec<String> {
        self.change(Operation::Set(variables(&[(name, value)])), None).unwrap()
    }

    fn secret(&self, prefix: &str) -> Variables {
        let mut secrets = self.objects.iter().filter(|it| kind_of(it) == "Secret");
        let secret = Secret::decode(secrets.find(|it| name_of(it).starts_with(prefix)).unwrap());
        let data = secret.unwrap().data.unwrap_or_default().into_iter();
        data.map(|(key, value)| (key, String::from_utf8(value.0).unwrap())).collect()
    }

    fn environment(&self, service: &str) -> Variables {
        self.secret(&format!("shop-{service}-env-"))
    }

    fn template(&self, service: &str) -> &Value {
        let workload = self.objects.iter().find(|it| name_of(it) == service).unwrap();
        &workload["spec"]["template"]
    }

    fn container(&self, service: &str) -> &Value {
        &self.template(service)["spec"]["containers"][0]
    }

    /// The objects that decide whether containers are replaced.
    fn deployed(&self) -> Vec<Value> {
        self.objects.iter().filter(|it| !is_store(it)).cloned().collect()
    }
}

const EVERY_PLACE: &str = r#"
services:
  web:
    image: a
    environment: {PLAIN: text, KEY: $KEY, URL: "db://u:${KEY}@db/$$x", PASSED: null, "A[0]": $KEY}
    env_file: web.env
    entrypoint: [start, "--key=${KEY}"]
    command: serve $FLAGS
    healthcheck: {test: [CMD, ping, "it's", $KEY]}
    post_start: [{command: [notify], environment: {TOKEN: $KEY}}, {command: [warm, $KEY]}]
    pre_stop: [{command: "bye '${KEY}'"}]
    labels: ["backup.kontiki.io/before=dump -p $KEY", 'backup.kontiki.io/after=["rm", "$KEY"]']
    configs: [app, plain]
    secrets: [app]
  db: {image: b, environment: [$PAIR], healthcheck: {test: "ping -a $KEY"}}
  proxy: {image: c, healthcheck: {test: [CMD, ping, "${PORT:-80}"]}}
configs: {app: {content: "key = $KEY"}, plain: {content: text}}
secrets: {app: {environment: KEY}}"#;
const FILES: Pairs<'static> = &[
    (".env", "KEY='canary$(X)'\nFLAGS=-a canary\nPAIR=NAME=canary"),
    ("web.env", "FROM_FILE=canary\nPLAIN=canary\nBUILT=<$KEY>"),
];

fn every_place() -> Shop {
    let mut shop = Shop::new(EVERY_PLACE);
    shop.up(FILES, &[("PASSED", "canary")]);
    shop
}

#[test]
fn values_are_only_in_secrets() {
    let shop = every_place();
    for object in &shop.objects {
        let public = if kind_of(object) == "Secret" { &object["metadata"] } else { object };
        let text = public.to_string();
        assert!(!text.contains("canary") && text.is_ascii(), "{text}");
    }
    let environment = shop.environment("web");
    for (name, value) in [
        ("KEY", "canary$(X)"),
        ("URL", "db://u:canary$(X)@db/$x"),
        ("PASSED", "canary"),
        ("FROM_FILE", "canary"),
        ("BUILT", "<canary$(X)>"),
        ("KONTIKI_SECRET_ENVIRONMENT_0", "canary$(X)"),
        ("KONTIKI_SECRET_ENTRYPOINT_1", "--key=canary$(X)"),
        ("KONTIKI_SECRET_COMMAND_1", "-a"),
        ("KONTIKI_SECRET_COMMAND_2", "canary"),
        ("KONTIKI_SECRET_POST_START_0_1", "TOKEN=canary$(X)"),
        ("KONTIKI_SECRET_BACKUP_BEFORE", "dump -p canary$(X)"),
    ] {
        assert_eq!(environment[name], value, "{name}");
    }
    let web = shop.container("web");
    let env = json!([{"name": "A[0]", "value": "$(KONTIKI_SECRET_ENVIRONMENT_0)"},
        {"name": "PLAIN", "value": "text"}]);
    assert_eq!(web["env"], env);
    assert_eq!(web["command"], json!(["start", "$(KONTIKI_SECRET_ENTRYPOINT_1)"]));
    let script = r#"exec 'ping' 'it'\''s' "$KONTIKI_SECRET_HEALTHCHECK_2""#;
    assert_eq!(web["readinessProbe"]["exec"]["command"], json!(["/bin/sh", "-c", script]));
    assert_eq!(shop.secret("shop-app-config-")["content"], "key = canary$(X)");
    let db = [("NAME", "canary"), ("KONTIKI_SECRET_HEALTHCHECK", "ping -a canary$(X)")];
    assert_eq!(shop.environment("db"), variables(&db));
    // A default of the file is no secret, so this image needs no shell.
    assert_eq!(shop.container("proxy")["readinessProbe"]["exec"]["command"], json!(["ping", "80"]));
    assert!(shop.container("proxy")["envFrom"].is_null());
}

#[test]
fn checkout_without_env_files_deploys_the_same_objects() {
    let mut shop = every_place();
    let before = shop.objects.clone();
    let notes = shop.up(&[], &[]);
    assert_eq!(shop.objects, before);
    assert!(notes.contains("stay: FLAGS, KEY, PAIR, PASSED, BUILT in web.env,"), "{notes}");
    assert!(!notes.contains("canary") && !notes.contains("change"), "{notes}");
}

#[test]
fn set_gives_the_same_objects_as_up_with_that_value() {
    let mut shop = every_place();
    shop.set("KEY", "other$(Y)");
    let mut expected = Shop::new(EVERY_PLACE);
    expected.up(FILES, &[("PASSED", "canary"), ("KEY", "other$(Y)")]);
    assert_eq!(shop.deployed(), expected.deployed());

    let notes = shop.up(FILES, &[]);
    assert_eq!(shop.deployed(), expected.deployed());
    assert!(notes.contains("your own are ignored: KEY."), "{notes}");
    shop.change(Operation::Unpin(vec!["KEY".into()]), None).unwrap();
    assert!(shop.up(FILES, &[]).contains("these values change: KEY, BUILT in web.env"));
    assert_eq!(shop.deployed(), every_place().deployed());
}

const FORMS: &str = "
services:
  web:
    image: app:${TAG:-latest}
    x-domain: ${DOMAIN:-}
    environment: {A: '${A:?}', B: '${B:-default}', PAUSE: '${PAUSE:-0}', CI: $CI, DSN: '${DSN:-}'}
  db: {image: b, environment: {URL: $URL}}
  cache: {image: c, environment: {B: '${B:-default}'}}";
const FORMS_ENV: Pairs<'static> =
    &[(".env", "TAG=7\nDOMAIN=shop.example\nA=a\nB=b\nURL=db://$A@db")];

#[test]
fn missing_and_empty_values_stay_unless_the_shell_overrode_a_default() {
    let mut shop = Shop::new(FORMS);
    shop.up(FORMS_ENV, &[("PAUSE", "60"), ("CI", "token"), ("DSN", "dsn")]);
    assert_eq!(shop.environment("web")["PAUSE"], "60");
    let notes = shop.up(&[(".env", "A=\nB=\n")], &[("CI", "")]);
    assert!(notes.starts_with("these values change: PAUSE\n"), "{notes}");
    let expected = [("A", "a"), ("B", "b"), ("PAUSE", "0"), ("CI", "token"), ("DSN", "dsn")];
    assert_eq!(shop.environment("web"), variables(&expected));
    assert_eq!(shop.container("web")["image"], "app:7");
    assert!(shop.objects.iter().any(|it| it["spec"]["rules"][0]["host"] == "shop.example"));
}

#[test]
fn set_and_unset_change_only_the_services_that_use_the_value() {
    let mut shop = Shop::new(FORMS);
    shop.up(FORMS_ENV, &[]);
    assert_eq!(shop.set("PAUSE", "5"), ["shop-web-env"]);
    assert_eq!(shop.set("A", "new"), ["shop-db-env", "shop-web-env"]);
    assert_eq!(shop.environment("db")["URL"], "db://new@db");
    assert!(shop.set("A", "new").is_empty() && shop.set("TAG", "8").is_empty());
    let rows = command::list(&shop.existing()).unwrap();
    let rows = BTreeMap::from_iter(rows.iter().map(|it| (it.name.as_str(), it)));
    assert_eq!(Vec::from_iter(&rows["A"].services), ["db", "web"]);
    assert!(rows["TAG"].needs_up && !rows["A"].needs_up);

    let mut unset = |name: &str| shop.change(Operation::Unset(vec![name.into()]), None);
    assert!(format!("{:#}", unset("URL").unwrap_err()).contains("has no default"));
    assert!(unset("A").is_err() && unset("UNKNOWN").is_err());
    assert_eq!(unset("B").unwrap(), ["shop-cache-env", "shop-web-env"]);
    assert_eq!(shop.environment("cache")["B"], "default");
}

#[test]
fn values_can_be_set_before_the_first_up() {
    let mut shop = Shop::new(
        "services:
  web: {image: a, env_file: .env}
  db: {image: b, env_file: db.env, environment: {A: '${A:?}'}}",
    );
    shop.set("A", "a");
    let error = format!("{:#}", shop.convert(&[], &[]).unwrap_err());
    assert!(error.contains("the cluster has no copy of this file"), "{error}");
    shop.change(Operation::Set(variables(&[("ROOT", "r")])), Some("db.env")).unwrap();
    shop.up(&[], &[]);
    assert_eq!(shop.environment("web"), variables(&[("A", "a")]));
    assert_eq!(shop.environment("db"), variables(&[("A", "a"), ("ROOT", "r")]));
    assert_eq!(shop.set("NEW", "n"), ["shop-web-env"]);
    assert_eq!(shop.set("ROOT", "s"), ["shop-db-env"]);
}

#[test]
fn one_name_with_two_values_needs_its_file() {
    let mut shop =
        Shop::new("services: {a: {image: a, env_file: a.env}, b: {image: a, env_file: b.env}}");
    let files = [("a.env", "KEY=a"), ("b.env", "KEY=b")];
    shop.up(&files, &[]);
    let set = || Operation::Set(variables(&[("KEY", "new")]));
    assert!(shop.change(set(), None).unwrap_err().to_string().contains("--in FILE"));
    assert_eq!(shop.change(set(), Some("b.env")).unwrap(), ["shop-b-env"]);
    assert!(shop.up(&files, &[]).contains("ignored: KEY in b.env"));
    assert_eq!((&*shop.environment("a")["KEY"], &*shop.environment("b")["KEY"]), ("a", "new"));
}

#[test]
fn included_project_keeps_the_values_of_its_own_env_file() {
    let mut shop = Shop::new(
        "include: [db/compose.yaml]\nservices: {web: {image: a, environment: {A: '${A:-none}'}}}",
    );
    let included = ("db/compose.yaml", "services: {db: {image: b, environment: {A: $A}}}");
    shop.up(&[included, ("db/.env", "A=inner")], &[]);
    shop.up(&[included], &[]);
    assert_eq!((&*shop.environment("web")["A"], &*shop.environment("db")["A"]), ("none", "inner"));
}

#[test]
fn unselected_services_keep_their_secrets() {
    let (mut project, _) = Shop::new(FORMS).convert(FORMS_ENV, &[]).unwrap();
    project.select(&["db".to_owned()], false);
    let secrets = project.shared.iter().filter(|it| kind_of(it) == "Secret");
    let stems = Vec::from_iter(secrets.map(|it| name_of(it).rsplit_once('-').unwrap().0));
    assert_eq!(stems, ["shop-variables", "shop-db-env"]);
}

#[test]
fn one_off_container_prefers_the_values_of_the_cluster() {
    let mut shop = Shop::new(FORMS);
    shop.up(FORMS_ENV, &[]);
    let (_folder, input) = shop.checkout(&[(".env", "A=laptop\nCI=new")], &[]);
    let resolved = Resolved::new(&shop.existing(), &input, Purpose::OneOff).unwrap();
    let web = &resolved.environments["web"].data;
    assert_eq!((&*web["A"], &*web["CI"]), ("a", "new"));
}

#[test]
fn names_of_services_need_no_value() {
    let shop = Shop::new(
        "services: {web: {image: '${IMAGE:?}', ports: ['${PORT}:80'], env_file: web.env}}",
    );
    let (_folder, input) = shop.checkout(&[], &[]);
    assert_eq!(input.names().unwrap().0, "shop");
    assert_eq!(load_without_values(&input).unwrap().services().count(), 1);

    let shop = Shop::new("services: {web: {image: a}}\nvolumes: {data: {name: '${VOLUME:?}'}}");
    let (_folder, input) = shop.checkout(&[], &[]);
    assert!(load_without_values(&input).is_none());
}

#[test]
fn set_refuses_a_value_that_the_next_up_would_split() {
    let mut shop = Shop::new(
        r#"services:
  a: {image: a, command: 'serve "$QUOTED" $FLAGS', entrypoint: [start, $LISTED]}
  b: {image: a, command: serve $WORD}"#,
    );
    shop.up(&[(".env", "QUOTED=a\nLISTED=a\nWORD=a\nFLAGS=-a -b")], &[]);
    for (name, value, is_accepted) in [
        ("WORD", "a b", false),
        ("WORD", "a&b", false),
        ("WORD", "a$b=c", true),
        ("QUOTED", "a\"b", false),
        ("QUOTED", "a &b", true),
        ("LISTED", "a\" &b", true),
        ("FLAGS", "-a -c", true),
    ] {
        let changed = shop.change(Operation::Set(variables(&[(name, value)])), None);
        assert_eq!(changed.is_ok(), is_accepted, "{name}={value}");
    }
    shop.up(&[], &[]);
}

#[test]
fn earlier_deployment_is_not_changed_by_a_missing_value() {
    for (keys, missing) in [
        ("environment: {A: $VALUE}", "VALUE"),
        ("environment: [VALUE]", "VALUE"),
        ("environment: {A: 'x${VALUE:-default}'}", "VALUE"),
        ("command: serve $VALUE", "VALUE"),
        ("healthcheck: {test: 'ping ${VALUE:-a}'}", "VALUE"),
        ("ports: ['${VALUE:-80}:80']", "VALUE"),
        ("x-domain: 'a${VALUE:-b}.example'", "VALUE"),
        ("volumes: ['/srv/${VALUE:-a}:/data']", "VALUE"),
        ("user: $VALUE", "VALUE"),
        ("env_file: [{path: .env, required: false}]", "the file .env"),
    ] {
        let mut shop = Shop::new(&format!("services: {{web: {{image: a, expose: [80], {keys}}}}}"));
        let files = [(".env", "VALUE=81")];
        shop.up_with_plain_values(&files);
        let error = shop.convert(&[], &[]).unwrap_err().to_string();
        assert!(error.contains(&format!("services: {missing}.")), "{keys}: {error}");
        assert!(shop.convert(&files, &[]).is_ok(), "{keys}");
    }
}

#[test]
fn earlier_deployment_moves_over_and_names_what_restarts() {
    let mut shop = Shop::new(
        "services:
  web: {image: 'a:${TAG:-1}', environment: {A: '${A:-default}', B: $NEVER_SET}}
  proxy: {image: b, ports: ['${PORT:-80}:80']}",
    );
    shop.up_with_plain_values(&[]);
    let proxy = shop.template("proxy").clone();
    let notes = shop.up(&[], &[]);
    assert!(notes.contains("move into Secrets: web. "), "{notes}");
    assert_eq!(*shop.template("proxy"), proxy);
    assert_eq!(shop.up(&[], &[]), "");
}
