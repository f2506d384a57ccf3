// Sets up the lab for ingress.bench.ts: one task, and all the relays that forward to it.
//
//   n1 manager, its port          n2 worker: task with nginx on 8090 and an echo of datagrams on 5353
//       clients on n2 -> n1, n2, or another relay on n2 -> task
//
// The engines come from this machine. nginx, haproxy and wrk run in the root directory of
// rivals.ts.

import { readdirSync, readFileSync, readlinkSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { daemonEnvironment } from '../../../agent/daemon/service-unit.ts'
import { present } from '../../../core/base/assert.ts'
import { startAgent } from '../../support/agent.ts'
import { mustDocker } from '../../support/docker-cli.ts'
import { type Engine, startEngine } from '../../support/engine.ts'
import { importImage, shellImage } from '../../support/images/images.ts'
import type { Host, Lab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'
import { builtAgent, startOurs } from './contenders.ts'
import { rivalsRoot, versionsOf } from './rivals.ts'

export interface Relay {
  readonly name: string
  readonly host: string
  readonly port: number
  readonly udpPort?: number
  /** The pids of all processes that relay the traffic. */
  readonly pids: readonly number[]
}

/**
 * The clients' host, and the command prefix that runs a program from the rivals' root directory on
 * it.
 */
export interface Clients {
  readonly host: Host
  readonly chroot: readonly string[]
}

export interface IngressLab {
  readonly clients: Clients
  readonly versions: string
  readonly proxies: Readonly<Record<RelayName, Relay>>
}

export type RelayName =
  | ('here' | 'across' | 'bareHere' | 'bareAcross')
  | ('direct' | 'nginx' | 'haproxy' | 'dockerProxy')

export const largeMB = 64
const node = [process.execPath, '--disable-warning=ExperimentalWarning'] as const
export const loadProgram = [...node, join(import.meta.dirname, 'ingress-load.program.ts')] as const
const bareProgram = [...node, join(import.meta.dirname, 'ingress-bare.program.ts')] as const
const pagePort = 8_090
const echoPort = 5_353
/** The path at which the rival programs see the host's directory. */
const shared = '/mnt'

/**
 * Starts everything in a lab of two hosts, and waits until the page is reachable through each
 * relay.
 */
export async function startIngressLab(lab: Lab): Promise<IngressLab> {
  const [near, far] = [lab.host(0), lab.host(1)]
  const clients = await mountRivals(far)
  writeFileSync(join(far.directory, 'small'), 'x'.repeat(512))
  writeFileSync(join(far.directory, 'large'), Buffer.alloc(largeMB * 1_000_000))
  const { engine, container, nearPid, farPid } = await startCluster(near, far)
  const task = await serveIn(clients, engine, container)
  const here = { name: 'ours', host: far.address, port: 8_080, udpPort: 5_380, pids: [farPid] }
  const proxies = {
    here,
    across: { ...here, name: 'ours, across', host: near.address, pids: [nearPid, farPid] },
    ...(await startBareLoops(near, far, task)),
    direct: { name: 'direct', host: task, port: pagePort, udpPort: echoPort, pids: [] },
    nginx: await startNginx(clients, task),
    haproxy: await startHaproxy(clients, task),
    dockerProxy: await startDockerProxy(clients, engine),
  }
  for (const proxy of Object.values(proxies)) await awaitPage(far, proxy)
  const run: Host['run'] = (command) => far.run([...clients.chroot, ...command])
  return { clients, proxies, versions: await versionsOf({ run }, ['nginx', 'haproxy']) }
}

/**
 * Mounts directories into the rivals' root directory. The mounts are private to the host, so the
 * cached directory is unchanged.
 */
async function mountRivals(host: Host): Promise<Clients> {
  const root = await rivalsRoot()
  const binds = [
    [host.directory, shared],
    ['/dev', '/dev'],
    [host.directory, '/var/lib/nginx'],
  ] as const
  for (const [from, to] of binds) {
    const { code, stderr } = await host.run(['mount', '--bind', from, join(root, to)])
    if (code !== 0) throw new Error(stderr)
  }
  return { host, chroot: ['chroot', root] }
}

async function startCluster(near: Host, far: Host) {
  const [ours, engine] = await Promise.all([startOurs(near), startEngine(far)])
  await importImage(engine, shellImage())
  const worker = await startAgent(far, { engine, command: [builtAgent()], env: daemonEnvironment })
  await worker.mustCli('join', await ours.agent.mustCli('token', 'worker', '-q'))
  await ours.agent.mustCli(
    ...['service', 'create', '--detach', '--name', 'page', '-p', `8080:${pagePort}`],
    ...['-p', `5380:${echoPort}/udp`, '--constraint', `node.hostname==${far.name}`, 'skep/shell:1'],
  )
  const [task] = await ours.client.untilRunning({
    name: 'page',
    image: 'skep/shell:1',
    replicas: 1,
  })
  ours.client.close()
  const [nearPid, farPid] = [present(ours.agent.pid, 'its pid'), present(worker.pid, 'its pid')]
  return { engine, container: present(task, 'a task').containerId, nearPid, farPid }
}

async function awaitPage(from: Host, { host, port }: Pick<Relay, 'host' | 'port'>): Promise<void> {
  const url = `http://${host}:${port}/small`
  await waitFor({ what: url, timeoutMs: 20_000 }, () => from.fetch(url))
}

/**
 * Starts nginx and a UDP echo server in a container's network namespace, and returns the
 * container's address.
 */
async function serveIn(clients: Clients, engine: Engine, container: string): Promise<string> {
  const { host, chroot } = clients
  const format = '{{.State.Pid}} {{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}'
  const inspect = ['inspect', '--format', format, container]
  const [pid = '', address = ''] = (await mustDocker({ host: engine.url }, ...inspect)).split(' ')
  const name = `page-${pid}`
  const config = `http { access_log off; keepalive_requests 1000000; sendfile on;
  server { listen ${pagePort} backlog=4096; root ${shared}; } }`
  writeFileSync(join(host.directory, name), `${nginxHead(name)}\n${config}\n`)
  const enter = ['nsenter', `--net=/proc/${pid}/ns/net`, '--']
  host.start(name, [...enter, ...chroot, 'nginx', '-e', 'stderr', '-c', join(shared, name)])
  host.start(`echo-${pid}`, [...enter, ...loadProgram, 'echo', String(echoPort)])
  await awaitPage(host, { host: address, port: pagePort })
  return address
}

function nginxHead(name: string): string {
  return `daemon off; master_process off; pid ${shared}/${name}.pid; error_log stderr; user root;
events { worker_connections 16384; }`
}

/** Starts a rival relay. `words` must end with the flag that takes the configuration file. */
async function startRival(
  { host, chroot }: Clients,
  plan: Omit<Relay, 'host' | 'pids'> & { words: readonly string[]; config: string },
): Promise<Relay> {
  const { words, config, ...proxy } = plan
  const file = `${words[0]}.cfg`
  writeFileSync(join(host.directory, file), config)
  const daemon = host.start(plan.name, [...chroot, ...words, join(shared, file)])
  await awaitPage(host, { host: host.address, port: plan.port })
  return { ...proxy, host: host.address, pids: [present(daemon.pid, 'its pid')] }
}

function startHaproxy(clients: Clients, task: string): Promise<Relay> {
  const port = 8_081
  const config = `global
  nbthread 1
  maxconn 9000
defaults
  mode tcp
  timeout connect 5s
  timeout client 600s
  timeout server 600s
listen page
  bind ${clients.host.address}:${port}
  server task ${task}:${pagePort}
`
  return startRival(clients, { name: 'haproxy', port, words: ['haproxy', '-db', '-f'], config })
}

function startNginx(clients: Clients, task: string): Promise<Relay> {
  const [port, udpPort] = [8_083, 5_383]
  const { address } = clients.host
  const config = `load_module /usr/lib/nginx/modules/ngx_stream_module.so;
${nginxHead('stream')}
stream {
  server { listen ${address}:${port} backlog=4096; proxy_pass ${task}:${pagePort}; proxy_timeout 600s; }
  server { listen ${address}:${udpPort} udp reuseport; proxy_pass ${task}:${echoPort}; proxy_timeout 5s; }
}
`
  const words = ['nginx', '-e', 'stderr', '-c']
  return startRival(clients, { name: 'nginx stream', port, udpPort, words, config })
}

/** Starts relays that make only the system calls of Skep's relays, on the same hosts. */
async function startBareLoops(near: Host, far: Host, task: string) {
  const start = async (host: Host, ...words: readonly (string | number)[]): Promise<number> => {
    const daemon = host.start(`bare-${words[0]}`, [...bareProgram, ...words.map(String)])
    const what = daemon.name
    await waitFor({ what, timeoutMs: 20_000, describe: () => daemon.log() }, () =>
      daemon.log().includes('listening'),
    )
    return present(daemon.pid, 'its pid')
  }
  const [port, tunnelPort] = [8_084, 8_085]
  const to = [task, pagePort, echoPort]
  const here = { name: 'bare loop', host: far.address, port, udpPort: port }
  const pids = [
    await start(far, 'task', tunnelPort, ...to),
    await start(near, 'clients', port, far.address, tunnelPort),
  ]
  return {
    bareHere: { ...here, pids: [await start(far, 'both', port, ...to)] },
    bareAcross: { ...here, name: 'two bare loops', host: near.address, pids },
  }
}

/**
 * Publishes the ports of a second container through the engine, on loopback, where docker-proxy
 * relays them.
 */
async function startDockerProxy(clients: Clients, engine: Engine): Promise<Relay> {
  const [port, udpPort] = [8_082, 5_382]
  const publish = (from: string): readonly string[] => ['--publish', `127.0.0.1:${from}`]
  const ports = [...publish(`${port}:${pagePort}`), ...publish(`${udpPort}:${echoPort}/udp`)]
  const run = ['run', '--detach', ...ports, 'skep/shell:1']
  await serveIn(clients, engine, await mustDocker({ host: engine.url }, ...run))
  const processes = readdirSync('/proc').map(Number).filter(Number.isInteger)
  // Other engines of this machine may have published the same port in their namespaces.
  const pids = processes.filter(
    (pid) =>
      programOf(pid).endsWith('docker-proxy') && networkOf(pid) === networkOf(engine.pid ?? 0),
  )
  if (pids.length === 0) throw new Error('docker-proxy is not running')
  return { name: 'docker-proxy', host: '127.0.0.1', port, udpPort, pids }
}

function networkOf(pid: number): string {
  return readlinkSync(`/proc/${pid}/ns/net`)
}

function programOf(pid: number): string {
  try {
    return readFileSync(`/proc/${pid}/cmdline`, 'utf8').split('\0')[0] ?? ''
  } catch {
    return ''
  }
}
