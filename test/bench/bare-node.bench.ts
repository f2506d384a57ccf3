// Compares a node without Docker to a node with Docker. It measures the time to pull and unpack a
// 100 MB image from the same registry, and the memory of all processes that supervise fifty
// containers.
//
//   n1  agent alone      <--- docker pull --- registry on n1 --- docker pull --->  n2  Docker's engine

import { mkdirSync, readdirSync, readFileSync, readlinkSync, writeFileSync } from 'node:fs'
import { basename, join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { startAgent } from '../support/agent.ts'
import { mustDocker } from '../support/docker-cli.ts'
import { startEngine } from '../support/engine.ts'
import { savedImage } from '../support/images/image-store.ts'
import { imageArchive, importImage, shellImage } from '../support/images/images.ts'
import { tarOf } from '../support/images/tar.ts'
import { type Host, openLab } from '../support/lab.ts'
import { type Ask, requestJson } from '../support/unix-http.ts'
import { waitFor } from '../support/wait.ts'
import { type Measurement, median, printMeasurements } from './support/measurements.ts'
import { cpuMsDuring, memoryOf } from './support/process-usage.ts'

const pulls = 3
const containers = 50
/** The agent releases memory after it has been idle for a while. */
const restMs = 15_000
const layers = 5
const layerBytes = 20_000_000
const fileBytes = 200_000

/** A runtime and the URL of its API socket. */
interface Side {
  readonly host: Host
  readonly url: string
}

/** These programs are not counted, because they only enter the host or belong to the test setup. */
const wrappers = ['nsenter', 'unshare', 'bash', 'sleep', 'docker-registry']

/**
 * Returns the pids of the processes that supervise the host's containers. Their path or arguments
 * contain the host's directory.
 */
function keepersOf(host: Host): readonly number[] {
  const isKeeper = (pid: number): boolean => {
    try {
      const program = readlinkSync(`/proc/${pid}/exe`)
      const words = readFileSync(`/proc/${pid}/cmdline`, 'utf8')
      const isHosts = program.startsWith(host.directory) || words.includes(`${host.directory}/`)
      return isHosts && !wrappers.includes(basename(program))
    } catch {
      return false
    }
  }
  return readdirSync('/proc')
    .map(Number)
    .filter((pid) => pid > 0 && isKeeper(pid))
}

/**
 * Returns an image of five layers with realistic content: the Node binary, split into files of a
 * typical size.
 */
function largeImage(name: string): Uint8Array {
  const node = readFileSync(process.execPath)
  const files = Array.from({ length: layers * (layerBytes / fileBytes) }, (_, at) => ({
    path: `usr-lib-${at}`,
    content: node.subarray(at * fileBytes, (at + 1) * fileBytes),
  }))
  const perLayer = files.length / layers
  const parts = Array.from({ length: layers }, (_, at) =>
    tarOf(files.slice(at * perLayer, (at + 1) * perLayer)),
  )
  return savedImage({ layers: parts, names: [name] })
}

async function startRegistry(host: Host): Promise<string> {
  const directory = join(host.directory, 'registry')
  const name = `${host.address}:5000`
  mkdirSync(directory)
  const storage = { filesystem: { rootdirectory: join(directory, 'data') } }
  const config = { version: 0.1, log: { level: 'error' }, storage, http: { addr: name } }
  writeFileSync(join(directory, 'registry.yml'), JSON.stringify(config))
  host.start('registry', ['docker-registry', 'serve', join(directory, 'registry.yml')])
  await waitFor({ what: 'registry', timeoutMs: 20_000 }, () => host.fetch(`http://${name}/v2/`))
  return name
}

async function pull(
  { host, url }: Side,
  image: string,
): Promise<{ readonly ms: number; readonly cpuMs: number }> {
  const startedAtMs = performance.now()
  const cpuMs = await cpuMsDuring(keepersOf(host), () =>
    mustDocker({ host: url }, 'pull', '--quiet', image),
  )
  const ms = performance.now() - startedAtMs
  await mustDocker({ host: url }, 'rmi', image)
  return { ms, cpuMs }
}

async function crowd({ url }: Side): Promise<void> {
  const socket = url.slice('unix://'.length)
  const ask = (asked: Omit<Ask, 'socket' | 'body'> & { body?: unknown }): Promise<unknown> =>
    requestJson({ ...asked, socket })
  for (let count = 0; count < containers; count++) {
    const body = { Image: shellName, Cmd: ['sleep', '1000'] }
    const made = await ask({ method: 'POST', path: '/containers/create', body })
    const { Id } = made as { readonly Id: string }
    await ask({ method: 'POST', path: `/containers/${Id}/start` })
  }
}

/** Returns the anonymous memory and the PSS of the supervising processes, in MB. */
function kept({ host }: Side): { readonly anonymous: number; readonly pss: number } {
  const memory = memoryOf(...keepersOf(host))
  return { anonymous: memory.anonymousBytes / 1e6, pss: memory.pssBytes / 1e6 }
}

const plan = shellImage()
const shellName = `${plan.name}:${plan.tag}`
const lab = await openLab({ hosts: 2 })
try {
  const [bare, withDocker] = [lab.host(0), lab.host(1)]
  const registry = await startRegistry(bare)
  const engine = await startEngine(withDocker, { flags: ['--insecure-registry', registry] })
  const agent = await startAgent(bare, { flags: ['--insecure-registry', registry] })
  const ours = { host: bare, url: agent.url }
  const theirs = { host: withDocker, url: engine.url }
  const image = `${registry}/large:1`
  await importImage(engine, plan)
  await mustDocker({ host: theirs.url, input: largeImage(image) }, 'load')
  await mustDocker({ host: theirs.url, timeoutMs: 120_000 }, 'push', image)
  await mustDocker({ host: theirs.url }, 'rmi', image)
  const times = { ours: [await pull(ours, image)], theirs: [await pull(theirs, image)] }
  for (let round = 1; round < pulls; round++) {
    times.ours.push(await pull(ours, image))
    times.theirs.push(await pull(theirs, image))
  }
  const shell = join(bare.directory, 'shell.tar')
  writeFileSync(shell, savedImage({ layers: [imageArchive(plan)], names: [shellName] }))
  await agent.mustCli('image', 'load', '--input', shell)
  for (const side of [ours, theirs]) await crowd(side)
  await sleep(restMs)
  const [own, docker] = [kept(ours), kept(theirs)]
  const beside = (
    what: string,
    unit: Measurement['unit'],
    value: number,
    other: number,
  ): Measurement => ({
    what,
    unit,
    value,
    beside: { name: 'docker', value: other },
  })
  const of = (side: 'ours' | 'theirs', key: 'ms' | 'cpuMs'): number =>
    median(times[side].map((each) => each[key]))
  printMeasurements('a node without Docker', [
    beside('image of 100 MB pulled and unpacked', 'ms', of('ours', 'ms'), of('theirs', 'ms')),
    beside('the same, CPU', 'ms', of('ours', 'cpuMs'), of('theirs', 'cpuMs')),
    beside(`${containers} containers, anonymous`, 'MB', own.anonymous, docker.anonymous),
    beside('the same, PSS', 'MB', own.pss, docker.pss),
  ])
} finally {
  lab.close()
}
