// Tests overlay networks with a small MTU, blocked UDP, an address change and NAT. It also checks
// that creating and removing hundreds of networks leaks nothing.

import { readdirSync } from 'node:fs'
import t from 'tap'
import { memoryOf } from '../bench/support/process-usage.ts'
import { openCluster } from '../e2e/support/cluster.ts'
import { web1 } from '../e2e/support/one-node.ts'
import {
  inside,
  type LabContainer,
  labContainersOf,
  runFlow,
  startFlow,
} from '../e2e/support/overlay-lab.ts'
import { waitFor } from '../support/wait.ts'

const network = 'rough-net'
const megabyte = 1024 * 1024
const rounds = 200
/** The number of warm-up rounds before the baseline is measured. By then, all code is loaded. */
const roundsFirst = 20
const roundsAtOnce = 4
/** The allowance for normal variation in heap size between measurements. */
const growthBytesMax = 8 * megabyte

// n1 and n2 are on the same switch, and n3 is behind the router.
const cluster = await openCluster(t, { managers: 1, workers: 2, farHosts: 1 })
await cluster.must(0, 'swarm', 'update', '--dispatcher-heartbeat', '30s')
await cluster.must(0, 'network', 'create', '--driver', 'overlay', network)
await cluster.must(
  0,
  ...['service', 'create', '--detach', '--name', 'rough', '--network', network],
  ...['--mode', 'global', web1],
)
await cluster.awaitRunning('rough', 3)
const [here, near, far] = await labContainersOf(cluster, 'rough')
if (here === undefined || near === undefined || far === undefined) throw new Error('no containers')
for (const spot of [here, near, far]) await startFlow(cluster, spot, ['serve', 9000])

function addressOf(spot: LabContainer): string {
  return spot.addresses[network] ?? ''
}

/** Sends pings, TCP data and UDP datagrams in both directions, and describes any losses. */
async function talk(one: LabContainer, other: LabContainer): Promise<readonly string[]> {
  const lost: string[] = []
  for (const [from, to] of [
    [one, other],
    [other, one],
  ] as const) {
    const way = `${from.name} to ${to.name}`
    await waitFor({ what: `ping from ${way}`, timeoutMs: 60_000 }, async () => {
      const ping = `ping -c 1 -w 2 -q ${addressOf(to)} >/dev/null && echo ok`
      return (await inside(cluster, from, ping)).text === 'ok'
    })
    const sent = await runFlow(cluster, from, ['send', addressOf(to), 9000, 8 * megabyte], 120_000)
    if (sent['sent'] !== sent['received']) lost.push(`${way}: ${JSON.stringify(sent)}`)
    const udp = await runFlow(cluster, from, ['udp', addressOf(to), 9000, 50], 120_000)
    if (Number(udp['answered']) < 48) lost.push(`${way}: ${JSON.stringify(udp)}`)
  }
  return lost
}

t.test('traffic passes through a router with an MTU of 1400 bytes', async (t) => {
  t.strictSame(await talk(near, far), [])
  cluster.lab.setRouterMtu(1_400)
  t.strictSame(await talk(near, far), [])
  t.strictSame(await talk(here, far), [])
  cluster.lab.setRouterMtu(1_500)
})

t.test(
  'traffic falls back to TCP while UDP is blocked, and still passes after UDP is unblocked',
  async (t) => {
    cluster.lab.host(2).blockUdp()
    t.strictSame(await talk(near, far), [])
    t.strictSame(await talk(here, far), [])
    cluster.lab.host(2).unblockUdp()
    t.strictSame(await talk(near, far), [])
  },
)

t.test('an open connection survives a change of the node address', async (t) => {
  const flow = await startFlow(cluster, near, ['beat', addressOf(far), 9000])
  cluster.lab.host(1).readdress()
  t.strictSame(await talk(near, far), [])
  t.notOk((await flow.stop())['broken'])
})

t.test('traffic reaches a node behind NAT', async (t) => {
  cluster.lab.host(1).putBehindNat()
  t.strictSame(await talk(near, far), [])
  t.strictSame(await talk(near, here), [])
})

interface Traces {
  readonly links: number
  readonly neighbors: number
  readonly networks: number
  readonly tables: number
  readonly namespaces: number
  readonly descriptors: number
  readonly memoryBytes: number
}

/** Counts the resources that networks could leak on a host. */
async function traces(place: number): Promise<Traces> {
  const host = cluster.lab.host(place)
  const count = async (script: string): Promise<number> =>
    Number((await host.run(['sh', '-c', script])).stdout.trim())
  const { pid = 0 } = cluster.agent(place)
  const networks: unknown = await cluster.engines[place]?.json({ path: '/networks' })
  return {
    links: await count('ip -brief link | wc -l'),
    neighbors: await count('ip neighbor show nud permanent | wc -l'),
    networks: Array.isArray(networks) ? networks.length : 0,
    tables: await count('nft list tables | wc -l'),
    namespaces: await count('ls /run/docker/netns | wc -l'),
    descriptors: readdirSync(`/proc/${pid}/fd`).length,
    memoryBytes: memoryOf(pid).anonymousBytes,
  }
}

t.test(`creating and removing ${rounds} networks leaks nothing`, async (t) => {
  await cluster.must(0, 'service', 'rm', 'rough')
  await waitFor({ what: 'removal of the network', timeoutMs: 60_000 }, async () => {
    return (await cluster.cli(0, 'network', 'rm', network)).code === 0
  })
  const round = async (number: number): Promise<void> => {
    const [name, service] = [`net-${number}`, `svc-${number}`]
    await cluster.must(0, 'network', 'create', '--driver', 'overlay', name)
    await cluster.must(
      0,
      ...['service', 'create', '--detach', '--name', service, '--network', name],
      ...['--mode', 'global', '--constraint', 'node.hostname!=n2'],
      ...['--stop-grace-period', '1s', web1],
    )
    await cluster.awaitRunning(service, 2)
    await cluster.must(0, 'service', 'rm', service)
    await waitFor({ what: `removal of ${name}`, timeoutMs: 60_000 }, async () => {
      return (await cluster.cli(0, 'network', 'rm', name)).code === 0
    })
  }
  const runRounds = async (first: number, end: number): Promise<void> => {
    for (let number = first; number < end; number += roundsAtOnce) {
      await Promise.all(Array.from({ length: roundsAtOnce }, (_, index) => round(number + index)))
    }
  }
  const settle = async (place: number): Promise<Traces> => {
    let last = await traces(place)
    await waitFor({ what: 'removal of the last links', timeoutMs: 60_000 }, async () => {
      last = await traces(place)
      return last.links === 3 && last.networks === 3
    })
    return last
  }
  await runRounds(0, roundsFirst)
  const before = await Promise.all([0, 2].map(settle))
  await runRounds(roundsFirst, rounds)
  for (const [index, place] of [0, 2].entries()) {
    const [was, is] = [before[index], await settle(place)]
    if (was === undefined) continue
    for (const what of ['neighbors', 'tables', 'namespaces'] as const) {
      t.equal(is[what], was[what], `${what} on n${place + 1}`)
    }
    // An idle daemon releases unused memory. If its collections are slow, it leaves the shrinking of
    // the heap to V8, which takes minutes (agent/base/memory.ts).
    const most = was.memoryBytes + growthBytesMax
    const { pid = 0 } = cluster.agent(place)
    const sizes = [was.memoryBytes]
    const describe = (): string =>
      `n${place + 1}, MB: ${sizes.map((size) => Math.round(size / 1e6))}`
    await waitFor(
      { what: `less than ${most} bytes`, timeoutMs: 360_000, everyMs: 5_000, describe },
      () => {
        const size = memoryOf(pid).anonymousBytes
        sizes.push(size)
        return size < most
      },
    )
    t.comment(describe())
    // The margin allows for short-lived connections to peers and clients.
    t.ok(is.descriptors <= was.descriptors + 8, `${was.descriptors} descriptors, ${is.descriptors}`)
  }
})
