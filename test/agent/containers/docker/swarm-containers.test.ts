// Tests how long a task waits for the containers of a Docker Swarm, with a simulated clock.

import t from 'tap'
import { awaitSwarmContainers } from '../../../../agent/containers/docker/swarm-containers.ts'
import { trialTask } from '../../../../core/schedule/placement-check.ts'
import { parseServiceSpec } from '../../../../core/spec/service-json.ts'

const Mounts = [{ Type: 'volume', Source: 'data', Target: '/data' }]
const task = trialTask(parseServiceSpec({ TaskTemplate: { ContainerSpec: { Mounts } } }))

/** Waits while `stateAt` gives the state of Swarm's container, and returns the second at which the wait ends. */
async function wait(stateAt: (seconds: number) => string | undefined, Labels = {}, own = task) {
  let nowMs = 0
  const reasons: string[] = []
  const call = async (): Promise<unknown> => {
    const State = stateAt(nowMs / 1000)
    const labels = { 'com.docker.swarm.service.name': 'shop_db', ...Labels }
    return State === undefined
      ? []
      : [
          {
            State,
            Labels: labels,
            Mounts: [
              { Name: 'data', RW: true },
              { Source: '/srv/pg', RW: true },
            ],
          },
        ]
  }
  await awaitSwarmContainers(own, {
    client: { call },
    clock: {
      steadyMs: () => nowMs,
      sleep: async (ms) => {
        nowMs += ms
      },
    },
    signal: new AbortController().signal,
    onWait: (reason) => reasons.push(reason),
  })
  return { seconds: Math.floor(nowMs / 1000), reasons }
}

t.test('a task waits for an hour without failing, and reports the reason once', async (t) => {
  t.same(await wait((seconds) => (seconds < 3600 ? 'running' : undefined)), {
    seconds: 3600,
    reasons: [
      'waiting for Docker Swarm to release volume data, and starts when shop_db is removed from Swarm',
      '',
    ],
  })
})

t.test('a task does not start while Swarm restarts its container', async (t) => {
  const states = ['running', 'exited', 'created', 'running']
  t.match(await wait((seconds) => states[Math.floor(seconds / 20)]), { seconds: 80 })
})

t.test('a forgotten container delays a task for only a minute', async (t) => {
  t.match(await wait(() => 'exited'), { seconds: 60 })
})

t.test("Skep's own containers cause no wait", async (t) => {
  t.same(await wait(() => 'running', { 'skep.node': 'n1' }), { seconds: 0, reasons: [] })
})

t.test('a task waits for a directory only while its own service or stack has it', async (t) => {
  const stack = { 'com.docker.stack.namespace': 'shop' }
  const ContainerSpec = { Mounts: [{ Type: 'bind', Source: '/srv/pg/', Target: '/data' }] }
  for (const [Name, Labels, seconds] of [
    ['shop_db', {}, 5],
    ['shop_renamed', stack, 5],
    ['backup', {}, 0],
    ['shop_db', { 'skep.volume.shared': 'true' }, 0],
  ] as const) {
    const own = trialTask(parseServiceSpec({ Name, Labels, TaskTemplate: { ContainerSpec } }))
    t.has(await wait((at) => (at < 5 ? 'running' : undefined), stack, own), { seconds }, Name)
  }
})
