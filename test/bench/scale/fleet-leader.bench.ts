// Measures what the rollouts of a stack with x-skep-each-node cost the leader of a large fleet. The
// leader is the built agent in a cgroup of 512 MB, and has an alert target. The boxes run in another
// process, and are real except for their containers, whose operations take up to two seconds. After the
// first deployment, every twentieth box goes offline, and quick releases fill the task history.
//
//   node test/bench/scale/fleet-leader.bench.ts [BOXES...]    default: 250 500 1000
//
// For a shorter run, SKIP=history, SKIP=update or SKIP=windows omits that phase. MONITOR=10s sets the length of the trials,
// which is needed to compare versions whose defaults differ. Exactly 5s counts as unset, so use MONITOR=5001ms.

import { readFileSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import { daemonEnvironment } from '../../../agent/daemon/service-unit.ts'
import { defaultClusterSpec } from '../../../core/object/defaults.ts'
import { Agent, startAgent } from '../../support/agent.ts'
import { type Lab, openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'
import { builtAgent } from '../support/contenders.ts'
import { Crowd } from '../support/crowd.ts'
import { type Measurement, printMeasurements } from '../support/measurements.ts'
import { type MemoryCap, openMemoryCap } from '../support/memory-cap.ts'

const patience = { timeoutMs: 600_000, everyMs: 500 }
/** The headers of Ethernet, IP and TCP. */
const packetHeadBytes = 66
const memoryBudgetMb = 250
const deployCommand = 'stack deploy --rules compose --resolve-image never -c - shop'
const monitor = process.env['MONITOR'] ? `monitor: ${process.env['MONITOR']}` : ''

function composeFile(version: number, updateConfig: string): string {
  return `
x-skep-each-node: [node.role==worker]
x-application: &application
  image: pos:${version}
  environment: [${Array.from({ length: 20 }, (_, at) => `SETTING_${at}=the-value-of-setting-${at}`)}]
services:
  db:
    image: postgres:17
    restart: always
    environment: { POSTGRES_PASSWORD: honey }
    volumes: [data:/var/lib/postgresql/data]
    labels: { skep.backup.schedule: "0 3 * * *" }
    deploy: { update_config: { ${monitor} } }
  migrate:
    <<: *application
    command: [pos, migrate]
    depends_on: { db: { condition: service_healthy } }
  pos:
    <<: *application
    restart: always
    ports: ["8080:80"]
    depends_on: { migrate: { condition: service_completed_successfully } }
    deploy: { update_config: { ${updateConfig} } }
volumes:
  data:
`
}

async function feed(manager: Agent, input: string, command: string): Promise<void> {
  const { code, stderr } = await manager.cliWith(input, ...command.split(' '))
  if (code !== 0) throw new Error(`agent ${command} failed: ${stderr}`)
}

async function deploy(manager: Agent, version: number, updateConfig = monitor): Promise<void> {
  await feed(manager, composeFile(version, updateConfig), deployCommand)
  await waitFor({ what: `a good revision ${version}`, ...patience }, async () => {
    const { Revisions } = (await manager.json({ path: '/skep/stacks/shop/history' })) as {
      Revisions: { Revision: number; State: string }[]
    }
    return Revisions.some((each) => each.Revision === version && each.State === 'good')
  })
}

/** Gives every box an update window that opens in two to three hours. */
async function closeWindows(manager: Agent): Promise<void> {
  const Labels = { 'skep.window': `TZ=UTC * ${(new Date().getUTCHours() + 3) % 24} * * *` }
  const nodes = (await manager.json({ path: '/nodes' })) as {
    ID: string
    Version: { Index: number }
    Spec: object
  }[]
  for (const { ID, Version, Spec } of nodes) {
    const path = `/nodes/${ID}/update?version=${Version.Index}`
    const { status, body } = await manager.request({
      method: 'POST',
      path,
      body: { ...Spec, Labels },
    })
    if (status !== 200) throw new Error(`the window of node ${ID} was refused: ${body}`)
  }
}

/** The share of a core that the heartbeats take, once the phase `idle` has measured it. */
let idleShare = Number.NaN

/** Runs one phase, and prints what it has cost the manager. */
async function measure(
  { manager, crowd, cap }: { manager: Agent; crowd: Crowd; cap: MemoryCap },
  title: string,
  act: () => Promise<unknown>,
): Promise<void> {
  const read = async () => ({
    atMs: performance.now(),
    cpuMs: cap.cpuMs(),
    messages: (await crowd.ask('count')).messages,
    diskBytes: diskBytesOf(manager),
  })
  const before = await read()
  let peakBytes = 0
  const timer = setInterval(() => {
    peakBytes = Math.max(peakBytes, cap.anonymousBytes())
  }, 20)
  await act().finally(() => clearInterval(timer))
  const after = await read()
  const [durationMs, cpuMs] = [after.atMs - before.atMs, after.cpuMs - before.cpuMs]
  const ownMs = title.endsWith('idle') ? Number.NaN : cpuMs - idleShare * durationMs
  if (title.endsWith('idle')) idleShare = cpuMs / durationMs
  const budget = { of: 'value', max: memoryBudgetMb } as const
  const rows = [
    { what: 'duration', value: durationMs / 1e3, unit: 's' },
    { what: 'CPU time', value: cpuMs / 1e3, unit: 's' },
    { what: 'CPU time without heartbeats', value: ownMs / 1e3, unit: 's' },
    {
      what: 'written to the log and snapshots',
      value: (after.diskBytes - before.diskBytes) / 1e6,
      unit: 'MB',
    },
    { what: 'messages to boxes', value: after.messages - before.messages, unit: '' },
    { what: 'peak of anonymous memory', value: peakBytes / 1e6, unit: 'MB', budget },
  ] satisfies Measurement[]
  printMeasurements(
    title,
    rows.filter(({ value }) => !Number.isNaN(value)),
  )
}

/** Returns the bytes that the manager has written, without the payload that it has sent to the boxes. */
function diskBytesOf({ pid }: Agent): number {
  if (pid === undefined) return Number.NaN
  const written = /^wchar: (\d+)/m.exec(readFileSync(`/proc/${pid}/io`, 'utf8'))?.[1]
  const link = /eth0: *(.*)/.exec(readFileSync(`/proc/${pid}/net/dev`, 'utf8'))?.[1]?.split(/ +/)
  return Number(written) - Number(link?.[8]) + packetHeadBytes * Number(link?.[9])
}

async function runFleet(lab: Lab, cap: MemoryCap, count: number): Promise<void> {
  idleShare = Number.NaN
  const command = cap.wrap([builtAgent()])
  const manager = await startAgent(lab.host(0), { command, env: daemonEnvironment })
  // This client runs outside the manager's cgroup.
  const client = new Agent(lab.host(0), { command: [builtAgent()] })
  await client.mustCli('swarm', 'init')
  await feed(
    client,
    'RESTIC_REPOSITORY=/backups\nRESTIC_PASSWORD=honey\n',
    'secret create backup -',
  )
  await feed(client, 'http://127.0.0.1:9/', 'secret create --label skep.alert=webhook hook -')
  const token = await client.mustCli('token', 'worker', '-q')
  const crowd = new Crowd(lab.host(1), { count, first: 0, token })
  const phase = (name: string, act: () => Promise<unknown>): Promise<void> =>
    name === process.env['SKIP']
      ? Promise.resolve()
      : measure({ manager, crowd, cap }, `the leader of ${count} boxes: ${name}`, act)
  const awaitSessions = (wanted: number, sinceMs: number): Promise<boolean> =>
    waitFor({ what: `${wanted} sessions`, ...patience }, async () => {
      const { welcomedAtMs } = await crowd.ask('count')
      return welcomedAtMs.filter((atMs) => atMs > sinceMs).length === wanted
    })
  try {
    await crowd.ask('scatter')
    await phase('joins', () => crowd.ask('begin').then(() => awaitSessions(count, 0)))
    // A longer rollout includes more heartbeats, and this phase shows their share.
    await phase('idle', () => sleep(20_000))
    let version = 1
    await phase('first deployment', () => deploy(client, version))
    await crowd.ask('cut')
    await crowd.ask('hurry')
    await phase('history', async () => {
      while (version < defaultClusterSpec.orchestration.taskHistoryLimit)
        await deploy(client, ++version, 'parallelism: 0, monitor: 100ms')
    })
    await crowd.ask('scatter')
    await phase('update', () => deploy(client, ++version))
    await manager.stop()
    await phase('restart', async () => {
      const sinceMs = Date.now()
      await manager.start()
      await awaitSessions(count - Math.ceil(count / 20), sinceMs)
      await client.cli('status')
    })
    if (process.env['SKIP'] === 'windows') return
    await phase('without windows, idle', () => sleep(30_000))
    await closeWindows(client)
    await phase('with windows, idle', () => sleep(30_000))
    await feed(client, composeFile(++version, monitor), `${deployCommand} --wait`)
    await sleep(30_000)
    await phase('with a release that waits for windows, idle', () => sleep(30_000))
  } finally {
    crowd.close()
  }
}

for (const count of process.argv.length > 2 ? process.argv.slice(2) : [250, 500, 1_000]) {
  const cap = openMemoryCap(512 * 2 ** 20)
  const lab = await openLab({ hosts: 2 })
  try {
    await runFleet(lab, cap, Number(count))
  } finally {
    await lab.close()
    cap.close()
  }
}
