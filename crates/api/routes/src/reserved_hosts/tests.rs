//! Tests of reservations with Ingresses, on new and on old agents.

use super::*;
use crate::Table;
use crate::table::tests::{ingress, service};

fn reserved() -> ReservedHosts {
    let lines = [("shop.a.io", "blue"), ("*.b.io", "blue"), ("blog.b.io", "red")];
    ReservedHosts::new(&lines.map(|(host, owner)| (host.to_owned(), vec![owner.to_owned()])).into())
}

/// The routes of a red team that tries everything, and of the owner of one path.
fn all_routes() -> [(&'static str, Routes); 3] {
    let reserved = reserved();
    let paths = [
        "shop.a.io Prefix / exact",
        "*.a.io Prefix / wild",
        "*.b.io Prefix / wild",
        "blog.b.io Prefix / blog",
        "- Prefix /any any",
    ];
    let mut red = ingress("fallback", &paths);
    reserved.restrict(&mut red, "red");
    let users = [Host::Any, Host::from_ingress("*.a.io")];
    let users = users.map(|host| (host, BTreeSet::from(["red".to_owned()])));
    [
        ("red/Ingress/all", red),
        ("blue/Ingress/cart", ingress("", &["cart.b.io Prefix /cart cart"])),
        ("kube-system/Settings/hosts", reserved.routes(&users.into())),
    ]
}

const CASES: [(&str, &str); 9] = [
    ("GET shop.a.io/", "none"),
    ("GET shop.a.io/any", "none"),
    ("GET x.y.b.io/any", "none"),
    ("GET cart.b.io/", "none"),
    ("GET cart.b.io/cart", "cart"),
    ("GET blog.b.io/", "blog"),
    ("GET blog.a.io/", "wild"),
    ("GET c.io/any", "any"),
    ("GET c.io/", "fallback"),
];

#[test]
fn other_namespaces_do_not_answer_for_a_reserved_host() {
    let all = all_routes();
    let table = Table::new(all.iter().map(|(name, routes)| (*name, routes)));
    for (request, expected) in CASES {
        assert_eq!(service(&table, request), expected, "{request}");
    }
}

#[test]
fn old_agents_keep_other_namespaces_from_a_reserved_host_too() {
    let known = |routes: Routes| Routes { rules: routes.rules, ..Routes::default() };
    let all = all_routes().map(|(name, routes)| (name, known(routes)));
    let table = Table::new(all.iter().map(|(name, routes)| (*name, routes)));
    for (request, expected) in CASES {
        assert_eq!(service(&table, request), expected, "{request}");
    }
}

#[test]
fn problems_name_the_hosts_that_are_lost() {
    let effects = |host: &str, namespace: &str| {
        let problems = reserved().problems(&[Host::from_ingress(host)].into(), namespace);
        let effect = |it: &Problem| it.message.split(',').next().unwrap().to_owned();
        problems.iter().map(effect).collect::<String>()
    };
    assert_eq!(effects("shop.a.io", "red"), "shop.a.io is not served");
    assert_eq!(effects("*.x.b.io", "red"), "*.x.b.io is not served");
    assert_eq!(effects("*.a.io", "red"), "*.a.io is not used for shop.a.io");
    assert_eq!(effects("*.b.io", "blue"), "*.b.io is not used for blog.b.io");
    assert!(effects("", "blue").ends_with("without a host are not used for blog.b.io"));
    for (host, namespace) in [("*.a.io", "blue"), ("blog.b.io", "red"), ("*.io", "red")] {
        assert_eq!(effects(host, namespace), "", "{host}");
    }
}
