//! `kontiki sample [NAME]`: prints a manifest of the tutorial, so that readers need no checkout.

#[derive(Debug, clap::Args)]
pub struct Args {
    /// The manifest to print
    #[arg(default_value = "app")]
    name: Name,
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum Name {
    /// A Deployment, a Service and a CronJob; `kontiki image sample` builds their image
    App,
    /// A Gateway and an HTTPRoute for that Service
    Gateway,
    /// The CustomResourceDefinition of the kind CronTab
    Definition,
    /// An object of that kind
    Crontab,
}

pub fn run(args: &Args) {
    let manifest = match args.name {
        Name::App => include_str!("../../samples/app.yaml"),
        Name::Gateway => include_str!("../../samples/gateway.yaml"),
        Name::Definition => include_str!("../../samples/crontabs.yaml"),
        Name::Crontab => include_str!("../../samples/crontab.yaml"),
    };
    print!("{manifest}");
}
