// Checks that a task stays on the node that holds its named volume, with and without Docker,
// through network outages, reboots without the disk, drains and removals. It also checks that
// `agent volume` prints the same output as `docker volume`.

import { existsSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import type { ProcessResult } from '../../../scripts/process.ts'
import { type Agent, startAgent } from '../../support/agent.ts'
import { docker, matchesRecordedWording } from '../../support/docker-cli.ts'
import { type Engine, startEngine } from '../../support/engine.ts'
import { importTestImages } from '../../support/images/images.ts'
import { type Host, openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'
import { Cluster } from '../support/cluster.ts'
import { shell } from '../support/one-node.ts'

// n1 is the manager, n2 has no engine, and n3 has Docker. n2 and n3 store their volumes on separate
// disks.
const lab = await openLab({ hosts: 3 })
t.teardown(() => lab.close())

/** Returns the directory in which a host stores its volumes. */
function volumesOf(host: Host): string {
  return join(host.directory, host.name === 'n3' ? 'data/volumes' : 'state/runtime/volumes')
}

/**
 * At start-up, Docker bind-mounts its data directory onto itself unless it is already a mount
 * point. That would hide the disk, so this script creates the mount point first.
 */
const mountScript = `
  mkdir -p "$1" "$2"; root=$(dirname "$2")
  mountpoint -q "$root" || { mount --bind "$root" "$root"; mount --make-shared "$root"; }
  mount --bind "$1" "$2"`

async function mount(host: Host): Promise<void> {
  const words = ['sh', '-ec', mountScript, 'mount', join(host.directory, 'disk'), volumesOf(host)]
  const { code, stderr } = await host.run(words)
  if (code !== 0) throw new Error(stderr)
}

for (const host of lab.hosts.slice(1)) await mount(host)
const engine: Engine = await startEngine(lab.host(2))
await importTestImages(engine)
const agents: Agent[] = []
for (const host of lab.hosts) {
  const options = host === lab.host(2) ? { engine } : {}
  const agent = await startAgent(host, { ...options, startTimeoutMs: 120_000 })
  if (host !== lab.host(2)) await importTestImages(agent)
  agents.push(agent)
}
const cluster = new Cluster({ lab, agents, engines: [engine] })
await cluster.must(0, 'swarm', 'init')
const token = await cluster.must(0, 'token', 'worker', '-q')
for (const place of [1, 2]) await cluster.must(place, 'join', token)

const isReady = (lines: readonly { readonly status: string }[]): boolean =>
  lines.filter(({ status }) => status === 'Ready').length === 3
await cluster.awaitNodes(isReady)

/** A simulated database that prints its existing data and appends one line at each start. */
const database = 'cat /data/table; echo honey of $(hostname) >>/data/table; sleep 1000'
/** The host that holds each service's volume. */
const homes = { bare: 'n2', dock: 'n3' } as const
type Name = keyof typeof homes

async function create(name: Name, ...flags: readonly string[]): Promise<void> {
  const times = ['--restart-delay', '100ms', '--stop-grace-period', '100ms']
  const mount = ['--mount', `source=${name}-data,target=/data`]
  const service = ['--detach', '--name', name, ...times, ...mount, ...flags]
  await cluster.must(0, 'service', 'create', ...service, shell, 'sh', '-c', database)
}

/** Reads the lines of the service's table from the host's disk. */
function tableOf(name: Name): readonly string[] {
  const path = join(homeOf(name).directory, `disk/${name}-data/_data/table`)
  return existsSync(path) ? readFileSync(path, 'utf8').trim().split('\n') : []
}

function homeOf(name: Name): Host {
  return lab.host(homes[name] === 'n2' ? 1 : 2)
}

/**
 * Waits until the service's newest task runs on the volume's host and the table has at least
 * `lines` lines.
 */
async function awaitAtHome(name: Name, lines: number): Promise<void> {
  const format = '{{.Node}} {{.CurrentState}} {{.Error}}'
  const ps = (): Promise<ProcessResult> =>
    cluster.cli(0, 'service', 'ps', '--no-trunc', '--format', format, name)
  const describe = async (): Promise<string> => {
    const logs = agents.map((agent) => agent.log().split('\n').slice(-8).join('\n'))
    return [(await ps()).stdout, ...tableOf(name), ...logs].join('\n')
  }
  await waitFor(
    { what: `${name} on the host of its volume`, timeoutMs: 60_000, describe },
    async () => {
      const [newest = ''] = (await ps()).stdout.split('\n')
      return newest.startsWith(`${homes[name]} Running`) && tableOf(name).length >= lines
    },
  )
}

/** Waits until the error of the service's newest task matches `wanted`. */
async function awaitError(name: Name, wanted: RegExp): Promise<void> {
  const ps = (): Promise<string> =>
    cluster.must(0, 'service', 'ps', '--no-trunc', '--format', '{{.Name}} {{.Error}}', name)
  const options = { what: `${wanted} of ${name}`, timeoutMs: 60_000, describe: ps }
  // Only the first line counts, because older tasks may show the same error.
  await waitFor(options, async () => wanted.test((await ps()).split('\n')[0] ?? ''))
}

const names = Object.keys(homes) as readonly Name[]
const both = (work: (name: Name) => Promise<unknown>): Promise<unknown> =>
  Promise.all(names.map(work))

t.test('a task stays with its volume after its placement constraint is removed', async () => {
  await both((name) => create(name, '--constraint', `node.hostname==${homes[name]}`))
  await both((name) => awaitAtHome(name, 1))
  for (const name of names) {
    const pin = `node.hostname==${homes[name]}`
    await cluster.must(0, 'service', 'update', '--detach', '--force', '--constraint-rm', pin, name)
  }
  await both((name) => awaitAtHome(name, 2))
})

t.test('agent volume prints the same output as docker volume', async (t) => {
  const lines: readonly (readonly string[])[] = [
    ['create', '--label', 'a=b', 'words'],
    ['create', '--driver', 'nix', 'other'],
    ['create', '!'],
    ['inspect', '--format', '{{.Name}} {{.Driver}} {{.Labels}} {{.Mountpoint}}', 'words', 'nix'],
    ['inspect', 'nix'],
    ['ls', '--quiet', '--filter', 'name=words'],
    ['ls', '--filter', 'name=words', '--format', '{{.Name}} {{.Scope}} {{.Labels}} {{.Size}}'],
    ['ls', '--filter', 'bogus=1'],
    ['rm', 'nix', 'words'],
    ['rm', '--force', 'nix'],
    ['rm', 'dock-data'],
    ['prune', '--force', '--filter', 'label=nothing'],
    ['rm'],
  ]
  const atEngine = (...words: readonly string[]): Promise<ProcessResult> =>
    docker({ host: engine.url }, 'volume', ...words)
  for (const words of lines) {
    await atEngine('create', '--label', 'a=b', 'words')
    const theirs = await atEngine(...words)
    await atEngine('create', '--label', 'a=b', 'words')
    const [verb = '', ...rest] = words
    const node = rest.length === 0 ? [] : ['--node', 'n3']
    const ours = await cluster.cli(0, 'volume', verb, ...node, ...rest)
    const named = (text: string): string =>
      text.replaceAll('docker', 'agent').replace('Invalid filter', 'invalid filter')
    // The engine lists the containers that use a volume in arbitrary order.
    const sorted = (text: string): string =>
      text.replace(/\[(.*)\]/, (_all, ids: string) => ids.split(', ').sort().join())
    t.equal(ours.code, theirs.code, words.join(' '))
    t.equal(ours.stdout, named(theirs.stdout), words.join(' '))
    if (!matchesRecordedWording(theirs)) continue
    // Skep adds the service that uses a volume to Docker's message.
    const stderr = ours.stderr.replace(/: service .* mounts the volume;.*/, '')
    t.equal(sorted(stderr), sorted(named(theirs.stderr)), words.join(' '))
  }
  const list = await cluster.must(0, 'volume', 'ls', '--size')
  t.match(
    list,
    /local +bare-data +n2 +[\d.]+k?B +In use by bare.1 +none\nlocal +dock-data +n3 +[\d.]+k?B +In use by dock.1/,
  )
})

t.test(
  'a task does not start on another node while the node with its volume is disconnected',
  async (t) => {
    const away = lab.hosts.slice(1)
    for (const host of away) host.cut()
    await both((name) =>
      awaitError(
        name,
        new RegExp(
          `waits for ${homes[name]} \\(down\\), which stores its volume ${name}-data\\. .*WITHOUT THE EXISTING DATA by running "agent volume rm -f`,
        ),
      ),
    )
    const list = await cluster.cli(0, 'volume', 'ls')
    t.match(list.stdout, /bare-data +n2 +Node unreachable/)
    t.match(list.stderr, /WARNING: Volumes on n2 could not be checked: .*\n/)
    const refused = await cluster.cli(0, 'volume', 'rm', 'bare-data')
    t.match(
      refused.stderr,
      /remove bare-data: node n2 has this volume but is unreachable .*"agent volume rm -f"/,
    )
    for (const host of away) host.repair()
    await cluster.awaitNodes(isReady)
    await both((name) => awaitAtHome(name, tableOf(name).length))
  },
)

t.test('a machine that leaves and joins again gets its tasks back', async () => {
  const before = new Map(names.map((name) => [name, tableOf(name).length]))
  const old = (await cluster.nodes()).filter(({ hostname }) => hostname !== 'n1')
  for (const place of [1, 2]) await cluster.must(place, 'leave')
  for (const place of [1, 2]) await cluster.must(place, 'join', token)
  await cluster.awaitNodes(isReady)
  await both((name) => awaitAtHome(name, (before.get(name) ?? 0) + 1))
  for (const { id } of old) await cluster.must(0, 'node', 'rm', id)
})

t.test('a task is scheduled on the node where its volume was created', async (t) => {
  for (const place of [1, 2]) {
    const name = `made-${place}`
    await cluster.must(0, 'volume', 'create', '--node', `n${place + 1}`, name)
    const flags = ['--mount', `source=${name},target=/data`]
    await cluster.must(0, 'service', 'create', '--detach', '--name', name, ...flags, shell)
    await cluster.awaitRunning(name, 1)
    const where = await cluster.must(0, 'service', 'ps', '--format', '{{.Node}}', name)
    t.equal(where.trim(), `n${place + 1}`)
    await cluster.must(0, 'service', 'rm', name)
  }
})

t.test('after a reboot without the disk, the task waits until the disk is mounted', async (t) => {
  const before = new Map(names.map((name) => [name, tableOf(name).length]))
  for (const host of lab.hosts.slice(1)) await host.powerOff()
  for (const host of lab.hosts.slice(1)) await host.powerOn()
  await engine.start()
  await Promise.all([agents[1]?.start(), agents[2]?.start()])
  await both((name) => awaitError(name, /waits for volume .*check whether a disk is not mounted/))
  for (const name of names) {
    const host = homeOf(name)
    t.notOk(
      (await host.run(['ls', join(volumesOf(host), `${name}-data`)])).code === 0,
      'no empty volume was created',
    )
  }
  t.match(await cluster.must(0, 'volume', 'ls'), /dock-data +n3 +Missing, dock.1 waits/)
  for (const host of lab.hosts.slice(1)) await mount(host)
  await both((name) => awaitAtHome(name, (before.get(name) ?? 0) + 1))
})

t.test('a drained node keeps its volumes', async () => {
  const before = new Map(names.map((name) => [name, tableOf(name).length]))
  await both((name) => cluster.must(0, 'node', 'update', '--availability', 'drain', homes[name]))
  await both((name) => awaitError(name, new RegExp(`waits for ${homes[name]} \\(drain\\)`)))
  await cluster.must(0, 'volume', 'prune', '--all', '--force')
  await both((name) => cluster.must(0, 'node', 'update', '--availability', 'active', homes[name]))
  await both((name) => awaitAtHome(name, (before.get(name) ?? 0) + 1))
})

t.test(
  'a volume that was removed directly in Docker is missing until volume rm --force',
  async (t) => {
    await cluster.must(0, 'service', 'rm', 'dock')
    await waitFor({ what: 'removal of dock-data', timeoutMs: 30_000 }, async () => {
      return (await docker({ host: engine.url }, 'volume', 'rm', 'dock-data')).code === 0
    })
    await create('dock')
    await awaitError('dock', /waits for volume dock-data: the volume is missing from its node/)
    t.same(tableOf('dock'), [])
    await cluster.must(0, 'volume', 'rm', '--force', 'dock-data')
    await waitFor({ what: 'an empty dock-data', timeoutMs: 60_000 }, async () => {
      const [task] = await cluster.running('dock')
      return task !== undefined
    })
    const { stderr } = await cluster.cli(0, 'service', 'logs', '--raw', 'dock')
    t.match(stderr, /No such file/, 'the task started with an empty volume')
  },
)

t.test('volume rm --force lets a task move away from a permanently lost node', async (t) => {
  await lab.host(1).powerOff()
  await awaitError('bare', /waits for n2 \(down\)/)
  await cluster.must(0, 'volume', 'rm', '--force', 'bare-data')
  const [task] = await cluster.awaitRunning('bare', 1)
  const nodes = await cluster.nodes()
  t.not(nodes.find(({ id }) => id === task?.NodeID)?.hostname, 'n2')
})
