subject: site
listens: {site: 8000}
names: {files-host: 8000}
folders: {site: [/public, /scratch, /memory, /input, /output]}
files: [output/starts]
requests:
  page: {port: 8110}
commands:
  exec site hostname: 0
  exec site stat -Lc '%n %U %a' /run/secrets/password /run/secrets/token /etc/motd /etc/banner /public /public/seed: 0
  exec -u root site touch /input/new: 1
  exec prepare touch /new: 1
expected:
  page from *: 200 example-password greenwelcome green banner mounted from-the-image {version}
  "site: $EDIT": "{edit}"
  "site: user": 1000:1000, groups 1000 2000 3000, in /public
expected_without_subject:
  page from *: refused
allowed:
  - fact: "site: files in /memory"
    kontiki: "*"
    note: the files in a tmpfs stay when the container restarts
