// Measures the releases of layer-deltas.bench.ts with real agents, a real registry and a real Docker engine.
//
//   node test/bench/layer-transfers.bench.ts [PAIR...] [crowd] [lan]      default: all
//
//   PAIR    A box with 256 MB receives the pair's second version through a manager with 512 MB, while a client
//           requests the box's published port. The time runs from `service update` until the box has the image,
//           so it includes the manager's pull and its computation. The rival is `docker pull` on a third host.
//   crowd   A manager with 512 MB sends the delta of `python` to 100 simulated workers (support/crowd-images.ts).
//   lan     A cluster that is not metered deploys rebuilt layers over an unlimited link, beside release 0.4.0.
//
// The links in `shaped` are limited to 1 Mbit/s, or all links of the pairs with SHAPED=all. For another link, the
// time at that rate is computed: it is the measured time plus the time that its bytes would take.

import { readFileSync, writeFileSync } from 'node:fs'
import { gzipSync } from 'node:zlib'
import { daemonEnvironment } from '../../agent/daemon/service-unit.ts'
import { type Agent, startAgent } from '../support/agent.ts'
import { tail } from '../support/daemon.ts'
import { mustDocker } from '../support/docker-cli.ts'
import { startEngine } from '../support/engine.ts'
import { imageArchive, importImage, shellImage, webImage } from '../support/images/images.ts'
import { registryAccess, startSwitchRegistry } from '../support/images/switch-registry.ts'
import { tarOf } from '../support/images/tar.ts'
import { awaitRunning, loadLayers, trafficOf } from '../support/images/transfers.ts'
import { type Host, type Lab, openLab } from '../support/lab.ts'
import { releasedExecutable } from '../support/released.ts'
import { waitFor } from '../support/wait.ts'
import { builtAgent } from './support/contenders.ts'
import { Crowd } from './support/crowd.ts'
import { pairNames, preparePair } from './support/layer-pairs.ts'
import { type Measurement, median, printMeasurements } from './support/measurements.ts'
import { type MemoryCap, openMemoryCap } from './support/memory-cap.ts'
import { startSmallNode, usageDuring } from './support/small-node.ts'

const shaped = ['slim skep', 'java skep', 'java docker']
const bytesPerSecond = 125_000
const timeoutMs = 1_800_000
const crowdSize = 100
const lanRounds = 5

interface Site {
  readonly lab: Lab
  readonly openCap: (limitMib: number) => MemoryCap
  readonly startNode: (at: number, limitMib: number) => Promise<readonly [Agent, MemoryCap]>
}

type Results = Promise<readonly Measurement[]>

async function withSite(hosts: number, measure: (site: Site) => Results): Results {
  const lab = await openLab({ hosts })
  const [caps, ended] = [[] as MemoryCap[], new AbortController()]
  const openCap: Site['openCap'] = (limitMib) => {
    const cap = openMemoryCap(limitMib * 2 ** 20)
    caps.push(cap)
    return cap
  }
  const startNode: Site['startNode'] = async (at, limitMib) => {
    const plan = { cap: openCap(limitMib), limitBytes: limitMib * 2 ** 20, signal: ended.signal }
    return [await startSmallNode(lab.host(at), plan, registryAccess), plan.cap]
  }
  try {
    return await measure({ lab, openCap, startNode })
  } finally {
    ended.abort()
    lab.close()
    for (const cap of caps) await waitFor({ what: 'an empty cgroup' }, () => cap.close() ?? true)
  }
}

/** Pushes both versions of a pair on top of busybox, and returns the names of the images. */
async function publish(lab: Lab, pair: string): Promise<readonly string[]> {
  const [root, registry] = [await preparePair(pair), await startSwitchRegistry(lab)]
  const shell = `${lab.directory}/shell.tar.gz`
  writeFileSync(shell, gzipSync(imageArchive(shellImage())))
  return [
    await registry.push('app', '0', [shell, `${root}/0.tar.gz`]),
    await registry.push('app', '1', [shell, `${root}/1.tar.gz`]),
  ]
}

async function initMetered(manager: Agent): Promise<string> {
  await manager.mustCli('swarm', 'init', '--acme', 'off')
  await manager.mustCli('swarm', 'update', '--link', 'metered')
  return await manager.mustCli('token', 'worker', '-q')
}

const onWorkers = ['--detach', '--mode', 'global', '--constraint', 'node.role==worker']

function createApp(manager: Agent, image: string): Promise<string> {
  return manager.mustCli(
    ...['service', 'create', '--name', 'app', ...onWorkers, '--update-parallelism', '0'],
    ...['--stop-signal', 'SIGKILL', image, '/bin/busybox', 'sleep', '99999'],
  )
}

function updateApp(manager: Agent, image: string): Promise<string> {
  return manager.mustCli('service', 'update', '--detach', '--image', image, 'app')
}

function countOf(agent: Agent, event: string): number {
  return agent.log().split(event).length - 1
}

async function secondsOf(work: () => Promise<unknown>): Promise<number> {
  const startMs = performance.now()
  await work()
  return (performance.now() - startMs) / 1e3
}

/** Measures a download to a host. The bytes are those of both directions, with all headers. */
async function measureLink(
  link: { readonly host: Host; readonly caps: readonly MemoryCap[]; readonly name: string },
  download: () => Promise<unknown>,
) {
  const { host, caps, name } = link
  const isShaped = process.env['SHAPED'] === 'all' || shaped.includes(name)
  if (isShaped) host.throttle({ rate: `${8 * bytesPerSecond}bit`, loss: 0 })
  const before = await trafficOf(host)
  let seconds = 0
  const usage = await usageDuring(caps, async () => {
    seconds = await secondsOf(download)
  })
  const after = await trafficOf(host)
  const received = after.received - before.received
  return {
    usage,
    seconds,
    kilobytes: (received + after.sent - before.sent) / 1e3,
    slowSeconds: isShaped ? seconds : seconds + received / bytesPerSecond,
    method: isShaped ? 'measured' : 'computed',
  }
}

/** Requests the host's own published port five times a second, and logs the status of each request. */
async function startClient(host: Host) {
  const url = `http://${host.address}:8080/`
  await waitFor({ what: 'the published port', timeoutMs: 60_000 }, () => host.fetch(url))
  const request = `curl -sm2 --noproxy '*' -o /dev/null -w '%{http_code} %{time_total}\\n' ${url}`
  return host.start('client', ['sh', '-c', `while :; do ${request}; sleep 0.2; done`])
}

async function measurePair({ lab, openCap, startNode }: Site, pair: string): Results {
  const dockerCap = openCap(4096)
  const [[manager, managerCap], [box, boxCap], engine, [old, next]] = await Promise.all([
    startNode(0, 512),
    startNode(1, 256),
    startEngine(lab.host(2), { flags: registryAccess.flags, wrap: dockerCap.wrap }),
    publish(lab, pair),
  ])
  const pull = (image: string) => mustDocker({ host: engine.url, timeoutMs }, 'pull', image)
  await box.mustCli('join', await initMetered(manager))
  await importImage(box, webImage('1', 'localhost/web'))
  const web = ['--name', 'web', '--publish', '8080:8080', 'localhost/web:1']
  await manager.mustCli('service', 'create', ...onWorkers, ...web)
  await createApp(manager, old)
  await Promise.all([awaitRunning(manager, 'app', 1), pull(old)])

  const client = await startClient(box.host)
  const link = { host: box.host, caps: [boxCap, managerCap], name: `${pair} skep` }
  const ours = await measureLink(link, async () => {
    await updateApp(manager, next)
    const describe = (): string => `${tail(manager.log())}\n\n${tail(box.log())}`
    const wait = { what: 'the second image', timeoutMs, describe }
    await waitFor(wait, () => countOf(box, 'image.from-node') === 2)
  })
  await client.kill()
  if (countOf(manager, 'image.delta-made') !== 1 || countOf(box, 'image.delta-unused') > 0)
    throw new Error(`the box has not used a delta:\n${tail(manager.log())}\n\n${tail(box.log())}`)
  const rival = { host: engine.host, caps: [dockerCap], name: `${pair} docker` }
  const theirs = await measureLink(rival, () => pull(next))

  const requests = client.log().trim().split('\n')
  const compare = (read: (side: typeof ours) => number, name = 'docker pull') => ({
    value: read(ours),
    beside: { name, value: read(theirs) },
  })
  return [
    { what: 'on the wire', unit: 'kB', ...compare((side) => side.kilobytes) },
    { what: 'time on the link that was used', unit: 's', ...compare((side) => side.seconds) },
    {
      what: `time at 1 Mbit/s, ${ours.method}`,
      unit: 's',
      ...compare((side) => side.slowSeconds, `docker pull, ${theirs.method}`),
    },
    { what: 'CPU time of the box', unit: 's', ...compare(({ usage }) => usage[0].cpuSeconds) },
    { what: 'peak memory of the box', unit: 'MB', ...compare(({ usage }) => usage[0].peakMb) },
    { what: 'CPU time of the manager', unit: 's', value: ours.usage[1].cpuSeconds },
    { what: 'peak memory of the manager', unit: 'MB', value: ours.usage[1].peakMb },
    {
      what: `failures in ${requests.length} requests to the box`,
      unit: '',
      value: requests.filter((line) => !line.startsWith('200 ')).length,
      budget: { of: 'value', max: 0 },
    },
    {
      what: 'slowest request',
      unit: 'ms',
      value: 1e3 * Math.max(...requests.map((line) => Number(line.split(' ')[1]))),
    },
  ]
}

async function measureCrowd({ lab, startNode }: Site): Results {
  const [[manager, cap], [old, next]] = await Promise.all([
    startNode(0, 512),
    publish(lab, 'python'),
  ])
  const token = await initMetered(manager)
  const crowd = new Crowd(lab.host(1), { count: crowdSize, first: 0, token })
  try {
    await crowd.ask('request-images')
    await crowd.ask('begin')
    const wait = { what: 'the workers', timeoutMs, everyMs: 250 }
    await waitFor(wait, async () => (await crowd.ask('count')).open === crowdSize)
    await createApp(manager, old)
    await awaitRunning(manager, 'app', crowdSize)
    const before = await crowd.ask('count')
    let seconds = 0
    const [usage] = await usageDuring([cap], async () => {
      seconds = await secondsOf(async () => {
        await updateApp(manager, next)
        await waitFor(wait, async () => (await crowd.ask('count')).deltas.length >= crowdSize)
      })
    })
    const { deltas, welcomedAtMs } = await crowd.ask('count')
    if (new Set(deltas.map(({ digest }) => digest)).size > 1) throw new Error('the deltas differ')
    const renewed = welcomedAtMs.filter((atMs, at) => atMs !== before.welcomedAtMs[at])
    const made = countOf(manager, 'image.delta-made')
    return [
      { what: `time until ${crowdSize} workers have the delta`, unit: 's', value: seconds },
      { what: 'size of the delta', unit: 'kB', value: deltas[0].sizeBytes / 1e3 },
      { what: 'deltas computed', unit: '', value: made, budget: { of: 'value', min: 1, max: 1 } },
      { what: 'sessions lost', unit: '', value: renewed.length, budget: { of: 'value', max: 0 } },
      { what: 'CPU time of the manager', unit: 's', value: usage.cpuSeconds },
      { what: 'peak memory of the manager', unit: 'MB', value: usage.peakMb },
    ]
  } finally {
    crowd.close()
  }
}

/** The two clusters take turns, so that other load on the machine affects both alike. */
async function measureLan({ lab }: Site): Results {
  const root = await preparePair('slim')
  const clusters = await Promise.all(
    [builtAgent(), await releasedExecutable('805e6899')].map(async (path, at) => {
      const options = { command: [path], env: daemonEnvironment }
      const manager = await startAgent(lab.host(2 * at), options)
      const box = await startAgent(lab.host(2 * at + 1), options)
      await manager.mustCli('swarm', 'init', '--acme', 'off')
      await box.mustCli('join', await manager.mustCli('token', 'worker', '-q'))
      return { manager, box, times: [] as number[] }
    }),
  )
  for (let round = 0; round <= lanRounds; round++) {
    // One more file, without the end of its archive, gives each round's layer a new digest.
    const stamp = tarOf([{ path: 'round', content: `${round}` }]).subarray(0, 1024)
    const layer = Buffer.concat([stamp, readFileSync(`${root}/${round % 2}.tar`)])
    const image = `localhost/app:${round}`
    for (const { manager, box, times } of round % 2 ? clusters : clusters.toReversed()) {
      await loadLayers(manager, image, [layer])
      const seconds = await secondsOf(async () => {
        await (round === 0 ? createApp : updateApp)(manager, image)
        await waitFor({ what: `a container of ${image}`, timeoutMs }, async () =>
          JSON.stringify(await box.json({ path: '/containers/json' })).includes(image),
        )
      })
      if (round > 0) times.push(seconds)
    }
  }
  const [ours, released] = clusters
  const compare = (name: string, choose: (times: number[]) => number): Measurement => ({
    what: `time until the new container runs, ${name} of ${lanRounds}`,
    unit: 's',
    value: choose(ours.times),
    beside: { name: '0.4.0', value: choose(released.times) },
    budget: { of: 'ratio', max: 1.2 },
  })
  const made = countOf(ours.manager, 'image.delta-made')
  return [
    compare('median', median),
    compare('fastest', (times) => Math.min(...times)),
    { what: 'deltas computed', unit: '', value: made, budget: { of: 'value', max: 0 } },
  ]
}

const cases: Readonly<Record<string, () => Results>> = {
  ...Object.fromEntries(
    pairNames.map((pair) => [pair, () => withSite(3, (site) => measurePair(site, pair))]),
  ),
  crowd: () => withSite(2, measureCrowd),
  lan: () => withSite(4, measureLan),
}
for (const name of process.argv.length > 2 ? process.argv.slice(2) : Object.keys(cases))
  printMeasurements(`The transfer of a rebuilt layer: ${name}`, await cases[name]())
