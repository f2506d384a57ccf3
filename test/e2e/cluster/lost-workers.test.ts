// Tests workers that crash, freeze or are disconnected and then return. It checks their status,
// their tasks, and that the tasks on other nodes are unaffected.

import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import t from 'tap'
import { waitFor } from '../../support/wait.ts'
import { type NodeLine, openCluster, type TaskContainer } from '../support/cluster.ts'
import { shell } from '../support/one-node.ts'

const managers = [0, 1, 2]
const workers = [3, 4, 5]
const cluster = await openCluster(t, { managers: managers.length, workers: workers.length })

/** A command that runs until it receives SIGTERM. */
const patient = ['sh', '-c', 'trap "exit 0" TERM; while :; do sleep 1 & wait $!; done']

function lineOf(lines: readonly NodeLine[], place: number): NodeLine {
  const line = lines.find(({ hostname }) => hostname === cluster.lab.host(place).name)
  if (line === undefined) throw new Error(`no node ${place + 1} in ${JSON.stringify(lines)}`)
  return line
}

const isAllReady = (lines: readonly NodeLine[]): boolean =>
  lines.every(({ status }) => status === 'Ready')

function awaitStatus(place: number, status: string, timeoutMs = 20_000): Promise<unknown> {
  return cluster.awaitNodes((lines) => lineOf(lines, place).status === status, { timeoutMs })
}

/** Returns the IDs of the containers of `web` on all hosts except the given ones. */
async function elsewhere(places: readonly number[]): Promise<readonly string[]> {
  const all = await cluster.copies('web')
  return all
    .filter(({ place }) => !places.includes(place))
    .map(({ container }) => container)
    .sort()
}

/** Waits until `web` has `count` running tasks and exactly one container for each slot. */
async function settled(count = 6): Promise<readonly TaskContainer[]> {
  await cluster.awaitRunning('web', count)
  let seen: readonly TaskContainer[] = []
  await waitFor({ what: `${count} containers, one per slot`, timeoutMs: 30_000 }, async () => {
    seen = await cluster.copies('web')
    return seen.length === count && new Set(seen.map(({ slot }) => slot)).size === count
  })
  return seen
}

t.before(async () => {
  const flags = ['--detach', '--name', 'web', '--replicas', '6', '--stop-grace-period', '2s']
  // Otherwise, the replicas that one case has displaced return to their node during a later case.
  flags.push('--label', 'skep.rebalance=false')
  await cluster.must(0, 'service', 'create', ...flags, shell, ...patient)
  await settled()
})

t.test(
  'a worker whose agent dies is marked Down, its tasks are rescheduled, and it can return',
  async (t) => {
    const [place = 3] = workers
    const others = await elsewhere([place])
    const killedAtMs = Date.now()
    await cluster.agent(place).kill()
    await awaitStatus(place, 'Down')
    const downMs = Date.now() - killedAtMs
    const id = lineOf(await cluster.nodes(), place).id
    await cluster.awaitRunning('web', 6, {
      isSo: (list) => list.every(({ NodeID }) => NodeID !== id),
    })
    t.comment(`Down after ${downMs} ms, replaced after ${Date.now() - killedAtMs} ms`)
    const own = (await cluster.copies('web')).filter((copy) => copy.place === place)
    t.equal(own.length, 1, 'the container on the lost node keeps running')
    await cluster.agent(place).start()
    await awaitStatus(place, 'Ready')
    const now = await settled()
    const kept = new Set(now.map(({ container }) => container))
    t.ok(
      others.every((container) => kept.has(container)),
      'no other task was restarted',
    )
    t.notOk(
      now.some((copy) => copy.place === place),
      'the old container was stopped',
    )
  },
)

t.test(
  'a worker whose machine shuts down stops its containers and then notifies the managers',
  async (t) => {
    const [place = 3] = workers
    const host = cluster.lab.host(place)
    // This simulates what the agent sees of systemd during a shutdown.
    const systemctl = join(host.directory, 'systemctl')
    writeFileSync(systemctl, '#!/bin/sh\necho stopping; exit 1\n', { mode: 0o755 })
    const stage = `mkdir -p /run/systemd/system; mount --bind ${systemctl} "$(command -v systemctl)"`
    t.equal((await host.run(['sh', '-ec', stage])).code, 0)
    await cluster.agent(place).stop()
    t.notOk(
      (await cluster.copies('web')).some((copy) => copy.place === place),
      'no container runs on the node',
    )
    const { id, status } = lineOf(await cluster.nodes(), place)
    t.equal(status, 'Down', 'the node is Down without a grace period')
    const shown = await cluster.must(0, 'node', 'inspect', id, '--format', '{{.Status.Message}}')
    t.match(shown, 'machine was shut down')
    const back = 'umount "$(command -v systemctl)"; rmdir /run/systemd/system'
    t.equal((await host.run(['sh', '-ec', back])).code, 0)
    await cluster.agent(place).start()
    await awaitStatus(place, 'Ready')
    await settled()
  },
)

t.test(
  'the tasks of a worker that loses power are replaced, and the worker returns without them',
  async (t) => {
    const [, place = 4] = workers
    const others = await elsewhere([place])
    const lostAtMs = Date.now()
    await cluster.lab.host(place).powerOff()
    await awaitStatus(place, 'Down')
    t.comment(`Down after ${Date.now() - lostAtMs} ms`)
    await cluster.awaitRunning('web', 6)
    t.comment(`replaced after ${Date.now() - lostAtMs} ms`)
    await cluster.lab.host(place).powerOn()
    await cluster.engines[place]?.start()
    await cluster.agent(place).start()
    await awaitStatus(place, 'Ready')
    const now = await settled()
    const kept = new Set(now.map(({ container }) => container))
    t.ok(
      others.every((container) => kept.has(container)),
      'no other task was restarted',
    )
  },
)

t.test(
  'a worker that freezes for 2 s stays Ready, and longer freezes do not affect other nodes',
  async (t) => {
    const [, , place = 5] = workers
    for (const seconds of [2, 4, 20]) {
      const others = await elsewhere([place])
      cluster.agent(place).pause()
      const woken = sleep(seconds * 1_000).then(() => cluster.agent(place).resume())
      if (seconds === 2) {
        const until = Date.now() + 3_000
        let isDown = false
        while (Date.now() < until) {
          isDown ||= lineOf(await cluster.nodes(), place).status !== 'Ready'
        }
        t.notOk(isDown, 'a freeze of 2 s does not mark the node Down')
      }
      await woken
      await cluster.awaitNodes(isAllReady)
      const kept = new Set((await settled()).map(({ container }) => container))
      t.ok(
        others.every((container) => kept.has(container)),
        `${seconds} s: no other task was restarted`,
      )
    }
  },
)

t.test(
  'when half of the nodes disconnect together, they become Unknown first and no task moves',
  async (t) => {
    const lost = workers.slice(0, 2)
    // The earlier tests left these nodes without tasks.
    await cluster.must(0, 'service', 'scale', '--detach', 'web=12')
    const copiesBefore = await settled(12)
    t.ok(copiesBefore.some(({ place }) => place === lost[0]))
    const before = copiesBefore.map(({ container }) => container).sort()
    for (const place of lost) cluster.lab.host(place).cut()
    for (const place of lost) await awaitStatus(place, 'Unknown')
    const tasks = (await cluster.running('web')).length
    t.equal(tasks, 12, 'no task was rescheduled')
    for (const place of lost) cluster.lab.host(place).repair()
    await cluster.awaitNodes(isAllReady)
    t.same((await settled(12)).map(({ container }) => container).sort(), before)
  },
)

t.test('every manager shows the current state of the nodes', async (t) => {
  const [place = 3] = workers
  const { name, address } = cluster.lab.host(place)
  await cluster.must(1, 'node', 'update', '--label-add', 'zone=east', name)
  const [head = ''] = (await cluster.must(0, 'node', 'ls')).split('\n')
  const columns = 'ID HOSTNAME STATUS AVAILABILITY MANAGER STATUS ENGINE VERSION'
  t.equal(head.trim().replaceAll(/ {2,}/g, ' '), columns)
  const own = (await cluster.must(0, 'node', 'ls'))
    .split('\n')
    .filter((line) => /^\w+ \* /.test(line))
  t.equal(own.length, 1, 'exactly one line is marked as the local node')
  const pretty = await cluster.must(2, 'node', 'inspect', '--pretty', name)
  for (const text of [
    ` - zone=east`,
    `Hostname: `,
    name,
    'State:',
    'Ready',
    address,
    'Engine Version:',
  ]) {
    t.match(pretty, text)
  }
  const json = JSON.parse(await cluster.must(1, 'node', 'inspect', name)) as readonly unknown[]
  t.match(json[0], {
    Spec: { Labels: { zone: 'east' }, Role: 'worker', Availability: /^active$/ },
    Status: { State: /^ready$/, Addr: address },
    Description: {
      Hostname: name,
      Platform: { OS: 'linux' },
      Resources: { NanoCPUs: Number, MemoryBytes: Number },
      Engine: { EngineVersion: String },
    },
  })
  await cluster.must(0, 'node', 'update', '--label-rm', 'zone', name)
})

t.test('a paused node gets no new tasks, and a drained node loses its tasks', async (t) => {
  const [place = 3, other = 4] = workers
  const on = (list: readonly TaskContainer[], at: number): number =>
    list.filter((copy) => copy.place === at).length
  const before = await settled(12)
  await cluster.must(0, 'node', 'update', '--availability', 'pause', cluster.lab.host(place).name)
  await cluster.must(0, 'node', 'update', '--availability', 'drain', cluster.lab.host(other).name)
  await waitFor({ what: 'an empty node', timeoutMs: 60_000 }, async () => {
    const list = await cluster.copies('web')
    return list.length === 12 && on(list, other) === 0
  })
  const after = await settled(12)
  t.equal(on(after, place), on(before, place))
  const text = await cluster.must(1, 'node', 'ps', cluster.lab.host(other).name)
  t.match(text, /Shutdown/, 'node ps shows the stopped tasks of another node')
  for (const at of [place, other]) {
    await cluster.must(0, 'node', 'update', '--availability', 'active', cluster.lab.host(at).name)
  }
})

t.test(
  'a node is Down while its engine is unavailable for long, and Ready when the engine returns',
  async (t) => {
    const [, , place = 5] = workers
    const engine = cluster.engines[place]
    const others = await elsewhere([place])
    await engine?.kill()
    const lostAtMs = Date.now()
    await awaitStatus(place, 'Down', 40_000)
    t.comment(`Down after ${Date.now() - lostAtMs} ms`)
    const host = cluster.lab.host(place).name
    t.match(
      await cluster.must(0, 'node', 'inspect', host),
      /the container engine is not responding/,
    )
    await cluster.awaitRunning('web', 12)
    await engine?.start()
    await awaitStatus(place, 'Ready')
    const kept = new Set((await settled(12)).map(({ container }) => container))
    t.ok(
      others.every((container) => kept.has(container)),
      'no other task was restarted',
    )
  },
)

/**
 * Creates configs as fast as possible from 16 clients of one manager. `stop` returns the number
 * created.
 */
function writeAll(index: number): { readonly stop: () => Promise<number> } {
  let isOver = false
  let written = 0
  const client = async (number: number): Promise<void> => {
    for (let count = 0; !isOver; count++) {
      const body = { Name: `load-${number}-${count}`, Data: 'eA==' }
      const path = '/configs/create'
      const ask = { method: 'POST', path, body }
      const answer = await cluster
        .agent(index)
        .request(ask)
        .catch(() => undefined)
      if (answer?.status === 201) written++
    }
  }
  const clients = Array.from({ length: 16 }, (_, number) => client(number))
  return {
    stop: async () => {
      isOver = true
      await Promise.all(clients)
      return written
    },
  }
}

t.test(
  'when the leader dies under load, no other node is marked Down and no task moves',
  async (t) => {
    const leader = await cluster.leader()
    const before = await elsewhere([leader])
    const index = managers.find((place) => place !== leader) ?? 0
    const marks = cluster.agents.map((agent) => agent.log().length)
    const load = writeAll(index)
    const killedAtMs = Date.now()
    await cluster.agent(leader).kill()
    const others = [...managers, ...workers].filter((place) => place !== leader)
    const isWell = (lines: readonly NodeLine[]): boolean =>
      others.every((place) => lineOf(lines, place).status === 'Ready')
    // This is longer than both the normal grace period and the grace period that a new leader grants.
    const until = Date.now() + 6_000
    let wrong = 0
    while (Date.now() < until) {
      const lines = await cluster.nodes(index).catch(() => undefined)
      if (lines !== undefined && !isWell(lines)) wrong++
    }
    t.equal(wrong, 0)
    const written = await load.stop()
    t.ok(written > 0)
    t.comment(`${written} configs were written meanwhile`)
    for (const place of workers) {
      const log = cluster.agent(place).log().slice(marks[place])
      const times = [...log.matchAll(/^(\S+) .*session\.(lost|open)/gm)]
      const [lost, open] = times.map(([, at = '']) => Date.parse(at))
      if (lost === undefined || open === undefined) continue
      t.comment(
        `n${place + 1} moved its session: lost ${lost - killedAtMs} ms after the kill, open after ${open - killedAtMs} ms`,
      )
    }
    await cluster.agent(leader).start()
    await cluster.awaitNodes(isAllReady, { index })
    const now = new Set((await settled(12)).map(({ container }) => container))
    t.ok(
      before.every((container) => now.has(container)),
      'no other task was restarted',
    )
  },
)

t.test('a worker that leaves gracefully is Down immediately and can be removed', async (t) => {
  const [place = 3] = workers
  const { name } = cluster.lab.host(place)
  await cluster.must(place, 'leave')
  await awaitStatus(place, 'Down')
  await cluster.must(1, 'node', 'rm', name)
  t.notOk((await cluster.nodes(1)).some(({ hostname }) => hostname === name))
  await cluster.awaitRunning('web', 12)
})
