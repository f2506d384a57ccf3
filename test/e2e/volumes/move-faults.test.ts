// Interrupts a move at each of its steps with a killed agent, a power cut or a full disk. SQLite is
// under write load throughout. After every fault the move must be able to finish, and the database
// must have every acknowledged write. The workers keep their state on ext4 images, so that a power
// cut loses the data that was not synced. CI runs one case. With VARIANTS=all, TAP_GREP
// selects cases by name.

import { createHash, randomBytes } from 'node:crypto'
import { existsSync, mkdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import t from 'tap'
import { readTextIfAny } from '../../../net/linux/kernel-files.ts'
import { awaitRelease, createDisk, dropUnsyncedData } from '../../chaos/disk.ts'
import type { Agent } from '../../support/agent.ts'
import { type Host, openLab } from '../../support/lab.ts'
import { selectVariants } from '../../support/variants.ts'
import { waitFor } from '../../support/wait.ts'
import { formVolumeCluster, startDatabase } from './support.ts'

const timeoutMs = 120_000
/** How long a disk stays full, which is enough for several attempts to write to it. */
const fullMs = 3_000

const lab = await openLab({ hosts: 3 })
t.teardown(() => lab.close())
const imageOf = (host: Host): string => join(host.directory, 'disk.img')

async function shell(host: Host, script: string, ...args: readonly string[]): Promise<void> {
  const { code, stderr } = await host.run(['sh', '-ec', script, 'sh', ...args], timeoutMs)
  if (code !== 0) throw new Error(`a script on ${host.name} failed: ${stderr}`)
}

async function boot(host: Host): Promise<void> {
  const state = join(host.directory, 'state')
  mkdirSync(state, { recursive: true })
  const script = `cat /proc/sys/kernel/random/uuid >/run/boot_id
    mount --bind /run/boot_id /proc/sys/kernel/random/boot_id
    mount -o loop,noinit_itable "$1" "$2"; chmod 700 "$2"; rm -rf "$2/lost+found"`
  await shell(host, script, imageOf(host), state)
}

for (const host of lab.hosts.slice(1)) {
  await createDisk(imageOf(host), '512M')
  await boot(host)
}
const cluster = await formVolumeCluster(lab, ['embedded', 'embedded', 'embedded'])
const database = await startDatabase(cluster, { kind: 'sqlite', place: 1 })
const volume = database.source

const pathOf = (agent: Agent, path: string): string =>
  agent.host.pathOf(join(agent.stateDirectory, path))
const ballastOf = (agent: Agent): string => pathOf(agent, `runtime/volumes/${volume}/_data/ballast`)
const digestOf = (bytes: Uint8Array): string => createHash('sha256').update(bytes).digest('hex')
const isRecorded = (agent: Agent, states: string): boolean =>
  new RegExp(`"state":"(${states})"`).test(
    readTextIfAny(pathOf(agent, 'worker/volume-groups.json')),
  )

const ballast = randomBytes(32 * 1024 * 1024)
writeFileSync(ballastOf(cluster.agent(1)), ballast, { flush: true })
await shell(lab.host(1), 'sync --file-system "$1"', cluster.agent(1).stateDirectory)

interface Move {
  readonly from: Agent
  readonly to: Agent
}

/** Each condition becomes true when the step has begun. */
const steps: Readonly<Record<string, (move: Move) => boolean | Promise<boolean>>> = {
  'the first copy': ({ to }) => existsSync(ballastOf(to)),
  'the stop of the task': async () => (await cluster.running(database.name)).length === 0,
  'the last round': ({ from }) =>
    readTextIfAny(pathOf(from, 'worker/reserved-volumes.json')).includes(volume),
  'the report of the last round': ({ from }) => isRecorded(from, 'flushed'),
  'the promotion': ({ to }) => isRecorded(to, 'sealed|writing'),
  'the start of the task': ({ to }) => isRecorded(to, 'writing'),
}

async function cutPower(agent: Agent): Promise<void> {
  const { host } = agent
  host.cut()
  await agent.kill()
  await dropUnsyncedData(imageOf(host), pathOf(agent, '.'))
  await host.powerOff()
  await awaitRelease(imageOf(host))
  host.resetNetwork()
  await host.powerOn()
  await boot(host)
  await agent.start()
}

async function fillDisk(agent: Agent): Promise<void> {
  // Both commands end with ENOSPC. The second takes the blocks that the first one leaves.
  const script = 'fallocate --length 1G "$1/filler-1" || true; cat /dev/zero >"$1/filler-2" || true'
  await shell(agent.host, script, agent.stateDirectory)
  await sleep(fullMs)
  for (const name of ['filler-1', 'filler-2']) rmSync(pathOf(agent, name), { force: true })
}

const faults: Readonly<Record<string, (move: Move) => Promise<void>>> = {
  'a killed source': ({ from }) => from.restart('kill'),
  'a killed destination': ({ to }) => to.restart('kill'),
  'a killed leader': () => cluster.agent(0).restart('kill'),
  'a power cut at the source': ({ from }) => cutPower(from),
  'a power cut at the destination': ({ to }) => cutPower(to),
  'a full disk at the source': ({ from }) => fillDisk(from),
  'a full disk at the destination': ({ to }) => fillDisk(to),
}

async function describe(): Promise<string> {
  const logs = cluster.agents.map((agent) => agent.log().split('\n').slice(-12).join('\n'))
  const commands = [['status'], ['volume', 'ls'], ['service', 'ps', '--no-trunc', database.name]]
  const results = await Promise.all(commands.map((args) => cluster.cli(0, ...args)))
  return [...results.map(({ stdout }) => stdout.slice(0, 2_000)), ...logs].join('\n\n')
}

const cases = Object.entries(faults).flatMap(([fault, inject]) =>
  Object.entries(steps).map(([step, hasBegun]) => ({ fault, inject, step, hasBegun })),
)
// After the promotion, the destination has the only copy that may be written to.
const usual = cases.filter(
  ({ fault, step }) => fault === 'a power cut at the destination' && step === 'the promotion',
)

let place = 1
for (const { fault, inject, step, hasBegun } of selectVariants(cases, usual)) {
  await t.test(`a move survives ${fault} during ${step}`, { bail: true }, async (t) => {
    const move = { from: cluster.agent(place), to: cluster.agent(3 - place) }
    const command = ['volume', 'mv', volume, move.to.host.name]
    await Promise.all([
      cluster.must(0, ...command, '--detach').catch(() => undefined),
      waitFor({ what: step, timeoutMs, everyMs: 1, describe }, () => hasBegun(move)).then(() =>
        inject(move),
      ),
    ])
    // The managers may have abandoned the move, which leaves the volume on the source.
    await waitFor({ what: 'end of the move', timeoutMs, everyMs: 500, describe }, async () => {
      return (await cluster.cli(0, ...command)).code === 0
    })
    place = 3 - place
    await database.awaitPlace(place)
    await database.awaitWrites()
    await database.check(t)
    t.equal(digestOf(readFileSync(ballastOf(move.to))), digestOf(ballast))
    await waitFor({ what: 'removal from the source', timeoutMs, describe }, async () => {
      const names = await cluster.must(0, 'volume', 'ls', '--quiet')
      return names === volume && !isRecorded(move.from, '\\w+')
    })
  })
}
