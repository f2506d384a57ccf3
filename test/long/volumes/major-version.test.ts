// Moves the tag of a real PostgreSQL from Debian's version to 18, which cannot open the existing files.

import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { startAgent } from '../../support/agent.ts'
import { applicationsOf, loadApplications } from '../../support/images/applications.ts'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'

const lab = await openLab({ hosts: 1 })
t.teardown(() => lab.close())
const agent = await startAgent(lab.host(0))
await agent.mustCli('init', '--acme', 'off')
await loadApplications(agent, await applicationsOf(' image: postgres:debian\n image: postgres:18'))

const file = join(lab.directory, 'compose.yaml')
writeFileSync(
  file,
  `name: shop
services:
  db:
    image: localhost/postgres:latest
    environment: {POSTGRES_PASSWORD: secret, PGDATA: /var/lib/postgresql/data}
    volumes: ["data:/var/lib/postgresql/data"]
    healthcheck: {test: pg_isready -h 127.0.0.1, interval: 1s, retries: 120}
  migrate:
    image: postgres:18
    profiles: [tools]
    environment: {PGPASSWORD: secret}
    depends_on: {db: {condition: service_healthy}}
volumes: {data: {}}
`,
)
const moveTag = (from: string) => agent.mustCli('image', 'tag', from, 'localhost/postgres:latest')
const stack = (command: string, ...args: readonly string[]) =>
  agent.mustCli('stack', command, '-c', file, ...args)
const deploy = () => agent.cli('stack', 'deploy', '-c', file, '--wait')
const psql = (query: string) => ['psql', '-h', 'db', '-U', 'postgres', '-Atc', query]
const sql = (query: string) =>
  agent.mustCli('exec', '-e', 'PGPASSWORD=secret', 'shop_db', ...psql(query))

await moveTag('postgres:debian')
await stack('deploy', '--rules', 'compose', '--wait')
await sql('CREATE TABLE orders AS SELECT 42 AS id')
await moveTag('postgres:18')

t.test('a deployment keeps the version that has written the files', async (t) => {
  t.match(await deploy(), { code: 0, stderr: /keeps PostgreSQL 1[5-7], .* is now version 18/ })
  t.match(await sql('TABLE orders'), /^42/)
})

t.test('after "stack down", a run gets that version, and so does its dependency', async (t) => {
  await agent.mustCli('stack', 'down', '--detach=false', 'shop')
  t.match(await stack('run', 'db', 'postgres', '--version'), /PostgreSQL\) 1[5-7]\./)
  t.match(await stack('run', 'migrate', ...psql('TABLE orders')), /^42/)
  t.match(await deploy(), { code: 0, stderr: /keeps PostgreSQL/ })
  t.match(await sql('TABLE orders'), /^42/)
})

t.test('an explicit image is accepted, and PostgreSQL itself refuses the files', async (t) => {
  await agent.mustCli('service', 'update', '--detach', '--image', 'postgres:18', 'shop_db')
  await waitFor({ what: 'the refusal' }, async () => {
    const { stdout, stderr } = await agent.cli('service', 'logs', 'shop_db')
    return `${stdout}${stderr}`.includes('database files are incompatible with server')
  })
  t.pass()
})
