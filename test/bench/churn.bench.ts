// Measures whether a manager and a worker return to their size after heavy churn: tasks that crash,
// services that are created and removed, execs, and clients that disconnect while they follow logs
// or use a domain. All kinds of churn run at the same time, on the built-in runtime.
//
// CHURN_SECONDS sets the duration of the churn. With POLL_MS, a client lists the tasks and the
// containers at that interval from start to end, so that the agents are never idle.

import { once } from 'node:events'
import { connect } from 'node:net'
import { setTimeout as sleep } from 'node:timers/promises'
import { daemonEnvironment } from '../../agent/daemon/service-unit.ts'
import { readAnonymousBytes } from '../../net/linux/process-facts.ts'
import { type Agent, startAgent } from '../support/agent.ts'
import { importImage, webImage } from '../support/images/images.ts'
import { openLab } from '../support/lab.ts'
import { waitFor } from '../support/wait.ts'
import { builtAgent } from './support/contenders.ts'
import { type Measurement, printMeasurements } from './support/measurements.ts'
import { cpuMs, memoryOf } from './support/process-usage.ts'

const churnMs = 1_000 * Number(process.env['CHURN_SECONDS'] ?? 50)
const pollMs = Number(process.env['POLL_MS'] ?? 0)
/** The agents have released the memory of their startup after this time. */
const settleMs = 45_000
const restMs = 60_000
const image = 'nigelpoulton/ddd-web:1.0'

interface Task {
  readonly Status: {
    readonly State: string
    readonly ContainerStatus?: { readonly ContainerID: string }
  }
}

async function post(agent: Agent, path: string, body: unknown): Promise<unknown> {
  return agent.json({ method: 'POST', path, body })
}

/** Creates a service, and returns its containers once `count` of its tasks are in the state. */
async function createService(
  manager: Agent,
  options: { name: string; network: string; port: number; state: string; count: number },
  command?: readonly string[],
): Promise<string[]> {
  const { name, network, port, state, count } = options
  await post(manager, '/services/create', {
    Name: name,
    Labels: { 'skep.pull': 'never', 'skep.host': `${name}.lan:8080`, 'skep.host.http': 'serve' },
    Mode: { Replicated: { Replicas: count } },
    EndpointSpec: { Ports: [{ TargetPort: 8080, PublishedPort: port }] },
    TaskTemplate: {
      ContainerSpec: { Image: image, Command: command, StopGracePeriod: 1 },
      Networks: [{ Target: network }],
      RestartPolicy: { Delay: 0 },
    },
  })
  const path = `/tasks?filters=${encodeURIComponent(JSON.stringify({ service: [name] }))}`
  let found: readonly Task[] = []
  await waitFor({ what: `tasks of ${name}`, timeoutMs: 120_000, everyMs: 200 }, async () => {
    const tasks = (await manager.json({ path })) as readonly Task[]
    found = tasks.filter(({ Status }) => Status.State === state)
    return found.length >= count
  })
  return found.map(({ Status }) => Status.ContainerStatus?.ContainerID ?? '')
}

/** Requests a stream, and disconnects as soon as the response starts. */
async function abandon(agent: Agent, path: string): Promise<void> {
  const socket = connect(agent.socket)
  socket.write(`GET ${path} HTTP/1.1\r\nHost: agent\r\n\r\n`)
  await once(socket, 'data')
  socket.destroy()
}

/** Returns the kinds of churn. Each function performs one round and returns its number of cycles. */
function kindsOfChurn(
  manager: Agent,
  worker: Agent,
  containers: readonly string[],
): Record<string, (round: number) => Promise<number>> {
  return {
    'crashed tasks': async () => {
      const options = { name: 'crash', network: 'back', port: 8070, state: 'failed', count: 10 }
      await createService(manager, options, ['sh', '-c', 'echo bye; exit 1'])
      await manager.json({ method: 'DELETE', path: '/services/crash' })
      return options.count
    },
    'services with a network and a domain': async (round) => {
      const name = `s${round}`
      await post(manager, '/networks/create', { Name: name, Driver: 'overlay' })
      const options = { name, network: name, port: 10_000 + round, state: 'running', count: 2 }
      await createService(manager, options)
      await manager.json({ method: 'DELETE', path: `/services/${name}` })
      await waitFor({ what: `removal of ${name}`, timeoutMs: 60_000, everyMs: 200 }, async () => {
        return (await manager.request({ method: 'DELETE', path: `/networks/${name}` })).status < 300
      })
      return 1
    },
    execs: async () => {
      for (const id of containers) {
        const body = { Cmd: ['echo', 'hi'], AttachStdout: true }
        const { Id } = (await post(manager, `/containers/${id}/exec`, body)) as { Id: string }
        await manager.request({ method: 'POST', path: `/exec/${Id}/start`, body: {} })
      }
      return containers.length
    },
    'abandoned streams': async () => {
      const paths = [
        '/services/web/logs?follow=1&stdout=1',
        '/events',
        '/skep/overview?follow=true',
        ...containers.map((id) => `/containers/${id}/logs?follow=1&stdout=1`),
        ...containers.map((id) => `/containers/${id}/stats`),
      ]
      await Promise.all(paths.map((path) => abandon(manager, path)))
      return paths.length
    },
    'HTTPS connections': async () => {
      for (const { host } of [manager, worker]) {
        const curl = ['curl', '-skf', '--noproxy', '*', '--resolve', `web.lan:443:${host.address}`]
        await host.run([...curl, '--http1.1', '-H', 'Connection: close', 'https://web.lan/?[1-20]'])
      }
      return 40
    },
  }
}

process.env['AGENT_BIN'] = builtAgent()
const lab = await openLab({ hosts: 2 })
try {
  const manager = await startAgent(lab.host(0), { env: daemonEnvironment })
  const worker = await startAgent(lab.host(1), { env: daemonEnvironment })
  for (const agent of [manager, worker]) await importImage(agent, webImage('1.0'))
  await manager.mustCli('swarm', 'init')
  await worker.mustCli('join', await manager.mustCli('token', 'worker', '-q'))
  await post(manager, '/networks/create', { Name: 'back', Driver: 'overlay' })
  const web = { name: 'web', network: 'back', port: 8080, state: 'running', count: 2 }
  const kinds = kindsOfChurn(manager, worker, await createService(manager, web))

  const pids = [manager.pid ?? 0, worker.pid ?? 0]
  const sizesMB = (): number[] => pids.map((pid) => memoryOf(pid).anonymousBytes / 1e6)
  let peaksMB = [0, 0]
  let daemonPeakMB = 0
  /** Records the peaks for the given time, and polls the agents if POLL_MS is set. */
  const watch = async (durationMs: number): Promise<void> => {
    for (const endMs = performance.now() + durationMs; performance.now() < endMs; ) {
      await sleep(pollMs || 500)
      peaksMB = sizesMB().map((size, at) => Math.max(size, peaksMB[at] ?? 0))
      if (pollMs === 0) continue
      await manager.json({ path: '/tasks' })
      await worker.json({ path: '/containers/json' })
    }
  }

  await watch(settleMs)
  const beforeMB = sizesMB()
  const cpuBeforeMs = pids.map((pid) => cpuMs(pid))
  peaksMB = beforeMB
  const sampler = setInterval(() => {
    daemonPeakMB = Math.max(daemonPeakMB, readAnonymousBytes(manager.pid ?? 0) / 1e6)
  }, 100).unref()
  const endMs = performance.now() + churnMs
  const churning = Object.entries(kinds).map(async ([what, run]): Promise<Measurement> => {
    let value = 0
    for (let round = 0; performance.now() < endMs; round++) value += await run(round)
    return { what, value, unit: '' }
  })
  const [counts] = await Promise.all([Promise.all(churning), watch(churnMs)])
  clearInterval(sampler)
  const usedMs = pids.map((pid, at) => cpuMs(pid) - (cpuBeforeMs[at] ?? 0))
  await watch(restMs)
  const afterMB = sizesMB()

  const rows = ['manager', 'worker'].flatMap((role, at): Measurement[] => [
    {
      what: `${role}: anonymous memory one minute later`,
      value: afterMB[at] ?? 0,
      unit: 'MB',
      beside: { name: 'before', value: beforeMB[at] ?? 0 },
      budget: { of: 'ratio', max: 1.3 },
    },
    { what: `${role}: peak of anonymous memory`, value: peaksMB[at] ?? 0, unit: 'MB' },
    { what: `${role}: CPU time of the churn`, value: (usedMs[at] ?? 0) / 1_000, unit: 's' },
  ])
  rows.push({
    what: "peak of the manager's daemon alone",
    value: daemonPeakMB,
    unit: 'MB',
    budget: { of: 'value', max: 90 },
  })
  printMeasurements(`${churnMs / 1_000} s of churn`, [...counts, ...rows])
} finally {
  lab.close()
}
