apiVersion: stable.example.com/v1
kind: CronTab
metadata: {name: nightly}
spec: {cron: "0 0 * * *", color: blue}
