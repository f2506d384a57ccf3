// Deploys the production example, and follows each guide of docs/maintenance.md on it. The managers n1
// and n3 run Docker, and n2 and the later n4 use the built-in runtime. The upgrade leads from Debian's
// PostgreSQL to conda-forge's version 18. All rows change before each guide, so outdated data cannot
// pass the check that follows it.
//
// The lab's hosts have no init system, so `reboot` is `agent stop` followed by a power cycle.

import { mkdirSync, readFileSync, symlinkSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { present } from '../../core/base/assert.ts'
import { parseSteps, runCommand, type Terminal } from '../e2e/support/manual-page.ts'
import { type Agent, agentCommand, startAgent } from '../support/agent.ts'
import { type Engine, startEngine } from '../support/engine.ts'
import { applicationsOf, loadApplications } from '../support/images/applications.ts'
import { type Host, openLab } from '../support/lab.ts'

type Guide = (t: Test, text: string) => Promise<void>

const example = present(sectionsOf('examples')[1], 'the production example')
const [introduction = '', ...sections] = sectionsOf('maintenance')
/** A reader repeats these commands until they show the expected state. */
const repeatable = /^(curl|agent (status|volume ls|node ls))/
const timeoutMs = 240_000

const applications = await applicationsOf(`${example}\n  image: postgres:18`)
const lab = await openLab({ hosts: 4 })
t.teardown(() => lab.close())
const home = join(lab.directory, 'home')
const nodes: { readonly agent: Agent; readonly engine: Engine | undefined }[] = []
const names = { stack: 'shop', volume: 'data' }

const terminal: Terminal = {
  shell: (line, machine) => {
    const { host, url } = nodeOf(machine).agent
    const env = [`HOME=${home}`, `PATH=${home}/bin:/usr/bin:/bin`, `AGENT_HOST=${url}`]
    return host.run(['env', '-i', ...env, 'bash', '--norc', '-c', `exec 2>&1\n${line}`], timeoutMs)
  },
}

const guides: Readonly<Record<string, Guide>> = {
  'Upgrade PostgreSQL to a new major version': async (t, text) => {
    t.ok(Number(await query('SHOW server_version_num')) < 180_000, 'the old version is below 18')
    const before = await readRows()
    await must('cp shop.yaml old.yaml')
    await follow(text.slice(0, text.indexOf('\n3. ')))
    await must('mv old.yaml shop.yaml; agent stack deploy -c shop.yaml --wait shop')
    t.equal(await readRows(), before, 'an abandoned upgrade returns to the old data')
    await follow(text)
    names.volume = 'data18'
  },

  'Change the database password': async (t, text) => {
    const [, setPassword = '', deploy = '', verify = ''] = text.match(/^ *```\w.*?```$/gms) ?? []
    const refusal = /password authentication failed/
    await must(`agent volume backup ${volume()}`)
    await follow(text)
    await must('agent stack rollback shop')
    await t.rejects(follow(verify), refusal, 'a rollback brings the old secret back')
    await follow(`${deploy}\n${verify}`)
    await must(`agent volume restore ${volume()}`)
    await t.rejects(follow(verify), refusal, 'a restore brings the old password back')
    await follow(`${setPassword}\n${verify}`)
  },

  'Replace the backup target': async (t, text) => {
    await follow(text)
    const output = await must(`agent volume restore --verify --target old-backup ${volume()}`)
    t.match(output, /became healthy/, 'the old target stays usable')
    await query('DROP TABLE orders')
    await must(`agent volume restore ${volume()}`)
    const list = "agent volume ls --filter name=_before --format '{{.Node}} {{.Name}}'"
    await must(`${list} | xargs -L1 agent volume discard --node`)
  },

  'Reboot all nodes': async (_t, text) => {
    for (const { agent } of nodes) await follow(text.replaceAll('n2', agent.host.name))
  },

  'Retire a machine': async (_t, text) => {
    await addManager(lab.host(3))
    const node = await must(
      "agent service ps -f desired-state=running --format '{{.Node}}' shop_db",
    )
    if (node !== 'n3') await must(`agent volume mv ${volume()} n3`)
    await follow(text)
    await lab.host(2).powerOff()
  },

  'Rename a stack': async (_t, text) => {
    await follow(text)
    names.stack = 'store'
    await must('agent backup --now')
  },
}

mkdirSync(join(home, 'bin'), { recursive: true })
symlinkSync(agentCommand()[0] ?? '', join(home, 'bin/agent'))
for (const host of lab.hosts.slice(0, 3)) await addManager(host)
await follow(example + introduction)
await query("CREATE TABLE orders AS SELECT generate_series(1, 1000) AS id, md5('') AS note")

t.same(sections.map(titleOf), Object.keys(guides), 'every guide has a test')
for (const section of sections) {
  await t.test(`the guide "${titleOf(section)}" keeps all rows`, async (t) => {
    await query('UPDATE orders SET note = md5(note || id)')
    const before = await readRows()
    // Like a reader, the test uses the name that the upgrade has given to the volume.
    await guides[titleOf(section)]?.(t, section.replaceAll('_data', `_${names.volume}`))
    t.equal(await readRows(), before)
    const curl = 'curl -fsS --cacert cluster.crt --resolve shop.lan:443:127.0.0.1 https://shop.lan/'
    t.equal(await must(curl), 'Hello from the shop')
  })
  // Each guide starts from the result of the previous one.
  if (!t.passing()) break
}

function sectionsOf(page: string): readonly string[] {
  return readFileSync(join(import.meta.dirname, `../../docs/${page}.md`), 'utf8').split(/^## /m)
}

function titleOf(section: string): string {
  return section.slice(0, section.indexOf('\n'))
}

function nodeOf(machine: number): (typeof nodes)[number] {
  return present(nodes[machine - 1], `machine ${machine}`)
}

function volume(): string {
  return `${names.stack}_${names.volume}`
}

async function follow(text: string): Promise<void> {
  for (const step of parseSteps(text)) {
    if (step.type === 'file') writeFileSync(join(home, step.name), step.content)
    else if (step.text === 'reboot') await reboot(step.machine)
    else
      t.comment(`n${step.machine}$ ${step.text}\n${await runCommand(terminal, step, repeatable)}`)
  }
}

async function must(text: string): Promise<string> {
  return (
    await runCommand(terminal, { type: 'command', machine: 1, text, shown: [] }, repeatable)
  ).trim()
}

function query(sql: string): Promise<string> {
  return must(`agent exec ${names.stack}_db.1 psql -U postgres -Atc "${sql}"`)
}

function readRows(): Promise<string> {
  return query("SELECT count(*), md5(string_agg(note, '' ORDER BY id)) FROM orders")
}

async function addManager(host: Host): Promise<void> {
  await mountOwnDirectory(host)
  const engine = nodes.length % 2 === 0 ? await startEngine(host) : undefined
  const agent = await startAgent(host, engine === undefined ? {} : { engine })
  await loadApplications(engine ?? agent, applications)
  if (nodes.length === 0) await agent.mustCli('swarm', 'init')
  else await agent.mustCli('join', await must('agent token manager -q'))
  nodes.push({ agent, engine })
}

/** Keeps the page's /srv off the machine that runs the test. */
async function mountOwnDirectory(host: Host): Promise<void> {
  const path = join(host.directory, 'srv')
  mkdirSync(path, { recursive: true })
  const { code, stderr } = await host.run(['mount', '--bind', path, '/srv'])
  if (code !== 0) throw new Error(stderr)
}

async function reboot(machine: number): Promise<void> {
  const { agent, engine } = nodeOf(machine)
  const { host } = agent
  await agent.mustCli('stop', '--state-dir', agent.stateDirectory)
  await engine?.stop()
  await host.powerOff()
  host.resetNetwork()
  await host.powerOn()
  await mountOwnDirectory(host)
  await engine?.start()
  await agent.start()
}
