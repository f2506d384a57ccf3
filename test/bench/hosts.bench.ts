// Measures the cost of serving a domain: HTTP/1.1 and HTTP/2 requests, handshakes, large bodies,
// idle connections, and the overhead of the first domain. haproxy and Caddy are the baselines, and
// send the same forwarding headers as Skep. All use TLS 1.3 with one P-256 certificate. The task
// and the client share the machine, so the proxy's CPU time is more meaningful than the request
// rate. For a task on another node, the baseline is a chain of two haproxy processes with TLS between
// them. ROUNDS=1 REQUESTS=2000 gives a short run.
//
//   n1 manager          n2 worker: task with nginx on 8090; haproxy, Caddy, h2load
//       h2load -> n1, n2, or a rival on n2 -> task

import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { daemonEnvironment } from '../../agent/daemon/service-unit.ts'
import { present } from '../../core/base/assert.ts'
import { makeRoot } from '../../net/secure/x509.ts'
import { startAgent } from '../support/agent.ts'
import { savedImage } from '../support/images/image-store.ts'
import { imageArchive, shellImage } from '../support/images/images.ts'
import { type Host, openLab } from '../support/lab.ts'
import { waitFor } from '../support/wait.ts'
import { makeSite } from '../support/web/site-certificate.ts'
import { builtAgent } from './support/contenders.ts'
import { type Measurement, median, printMeasurements } from './support/measurements.ts'
import { cpuMsDuring, memoryOf } from './support/process-usage.ts'
import { rivalsRoot, versionsOf } from './support/rivals.ts'

interface Proxy {
  readonly name: string
  /** The address as host:port. */
  readonly address: string
  readonly pids: readonly number[]
  /** True for a plain published port, which neither terminates TLS nor parses HTTP. */
  readonly isClear?: true
}

interface Load {
  readonly what: string
  readonly unit: 'us' | 'ms'
  readonly count: number
  readonly words: readonly string[]
  readonly path: string
  /** The budget as a multiple of haproxy's result, for a task on the same node. */
  readonly max: number
}

const name = 'shop.lan'
const rounds = Number(process.env['ROUNDS'] ?? 3)
const requests = Number(process.env['REQUESTS'] ?? 20_000)
const pagePort = 8_090
const idleCount = 1_000
/** The budget for an HTTP/1.1 request whose task is on another node, for both agents together. */
const remoteUsMax = 80
const program = join(import.meta.dirname, 'support/ingress-load.program.ts')
const node = [process.execPath, '--disable-warning=ExperimentalWarning'] as const

const lab = await openLab({ hosts: 2, root: await rivalsRoot() })
const [near, far] = [lab.host(0), lab.host(1)]
const file = (base: string): string => join(far.directory, base)
const small = { unit: 'us', path: '/small' } as const
const large = { unit: 'ms', count: 4, max: 1.1 } as const
const loads: readonly Load[] = [
  {
    ...small,
    what: 'request, HTTP/1.1, keep-alive',
    count: requests,
    words: ['--h1', '-c50'],
    max: 1.2,
  },
  { ...small, what: 'request, HTTP/2', count: requests, words: ['-c5', '-m10'], max: 1.3 },
  {
    ...small,
    what: 'new connection, full handshake',
    count: 1_000,
    max: 1.1,
    words: ['--h1', '-c1000', '-r10', '--rate-period=20ms'],
  },
  { ...large, what: '64 MB down', path: '/large', words: ['--h1'] },
  {
    ...large,
    what: '64 MB up',
    path: '/put',
    words: ['--h1', '-H:method: PUT', '-d', file('large')],
  },
]

/** Returns the proxy's CPU time for one request of the load. */
async function measure(proxy: Proxy, load: Load): Promise<number> {
  const { count, words, path, unit } = load
  const command = [
    'h2load',
    `-n${count}`,
    `--connect-to=${proxy.address}`,
    ...words,
    `${proxy.isClear ? 'http' : 'https'}://${name}${path}`,
  ]
  const usedMs = await cpuMsDuring(proxy.pids, async () => {
    const { stdout } = await far.run(command, 300_000)
    if (!stdout.includes(`status codes: ${count} 2xx`)) throw new Error(`${proxy.name}: ${stdout}`)
  })
  return (usedMs / count) * (unit === 'us' ? 1_000 : 1)
}

/**
 * Returns the memory of an idle connection that has served one request, including its connection to
 * the task.
 */
async function idleKB(proxy: Proxy): Promise<number> {
  const before = memoryOf(...proxy.pids).anonymousBytes
  const words = ['idle-tls', ...proxy.address.split(':'), String(idleCount), name]
  const crowd = far.start(`idle-${proxy.address}`, [...node, program, ...words])
  await waitFor({ what: 'idle connections', timeoutMs: 120_000, describe: () => crowd.log() }, () =>
    crowd.log().includes('open'),
  )
  const used = memoryOf(...proxy.pids).anonymousBytes - before
  await crowd.stop()
  return used / idleCount / 1024
}

async function awaitPage(address: string): Promise<void> {
  const curl = ['curl', '-sfk', '--connect-to', `::${address}`, `https://${name}/small`]
  await waitFor(
    { what: `the page at ${address}`, timeoutMs: 60_000 },
    async () => (await far.run(curl)).code === 0,
  )
}

async function startRival(
  host: Host,
  plan: { name: string; port: number; config: string; words: readonly string[] },
): Promise<Proxy> {
  const id = `${plan.name}-${plan.port}`
  writeFileSync(file(id), plan.config)
  const daemon = host.start(id, [plan.name, ...plan.words, file(id)], {
    HOME: host.directory,
  })
  const address = `${host.address}:${plan.port}`
  await awaitPage(address)
  return { name: plan.name, address, pids: [present(daemon.pid, 'its pid')] }
}

const haproxyHead = `global
  nbthread 1
  maxconn 4000
defaults
  mode http
  timeout connect 5s
  timeout client 600s
  timeout server 600s`

function haproxyConfig(task: string): string {
  return `${haproxyHead}
listen page
  bind :8443 ssl crt ${file('site.pem')} alpn h2,http/1.1 ciphersuites TLS_AES_128_GCM_SHA256
  option forwardfor
  http-request set-header X-Forwarded-Proto https
  http-request set-header X-Forwarded-Host %[req.hdr(host)]
  http-request set-header X-Forwarded-Port %[dst_port]
  http-request set-header X-Real-IP %[src]
  server task ${task}
`
}

/** Starts haproxy on both nodes. Like Skep's agent, the one on the task's node does not parse HTTP. */
async function startChain(task: string): Promise<Proxy> {
  const haproxy = { name: 'haproxy', words: ['-db', '-f'] }
  const back = await startRival(far, {
    ...haproxy,
    port: 8_444,
    config: `${haproxyHead}
listen link
  mode tcp
  bind :8444 ssl crt ${file('site.pem')} no-alpn ciphersuites TLS_AES_128_GCM_SHA256
  server task ${task}
`,
  })
  const config = haproxyConfig(`${back.address} ssl verify none`)
  const front = await startRival(near, { ...haproxy, port: 8_443, config })
  return { name: 'two haproxy', address: front.address, pids: [...front.pids, ...back.pids] }
}

function caddyConfig(task: string): string {
  return `{
  admin off
  auto_https off
}
https://${name}:9443 {
  tls ${file('site.pem')} ${file('site.pem')}
  reverse_proxy ${task}
}
`
}

function writeFiles(): void {
  const { chain, key } = makeSite({ root: makeRoot('Bench'), names: [name], nowMs: Date.now() })
  const image = shellImage()
  writeFileSync(file('site.pem'), chain + key)
  writeFileSync(file('small'), 'x'.repeat(512))
  writeFileSync(file('large'), Buffer.alloc(64_000_000))
  writeFileSync(
    file('image.tar'),
    savedImage({ layers: [imageArchive(image)], names: ['skep/shell:1'] }),
  )
  writeFileSync(
    file('nginx.conf'),
    `daemon off; master_process off; pid ${file('nginx.pid')}; error_log stderr; user root;
events { worker_connections 8192; }
http { access_log off; keepalive_requests 1000000; sendfile on; client_max_body_size 0; client_body_temp_path ${far.directory};
  server { listen ${pagePort} backlog=4096; root ${far.directory}; dav_methods PUT; } }
`,
  )
}

try {
  writeFiles()
  const options = { command: [builtAgent()], env: daemonEnvironment }
  const [manager, worker] = await Promise.all([startAgent(near, options), startAgent(far, options)])
  const [nearPid, farPid] = [present(manager.pid, 'its pid'), present(worker.pid, 'its pid')]
  await manager.mustCli('swarm', 'init', '--acme', 'off')
  await worker.mustCli('join', await manager.mustCli('token', 'worker', '-q'))
  await worker.mustCli('image', 'load', '-i', file('image.tar'))
  await manager.mustCli('secret', 'create', 'site', file('site.pem'))
  await manager.mustCli(
    ...[
      'service',
      'create',
      '--quiet',
      '--name',
      'page',
      '--constraint',
      `node.hostname==${far.name}`,
    ],
    ...[
      '--mount',
      'type=bind,source=/,target=/host',
      '--ulimit',
      'nofile=16384',
      '-p',
      `8080:${pagePort}`,
    ],
    ...['skep/shell:1', 'chroot', '/host', 'nginx', '-c', file('nginx.conf')],
  )
  const sizeMB = async (): Promise<number> => {
    await sleep(25_000) // Wait until the agent has released the memory of its last work.
    return memoryOf(farPid).anonymousBytes / 1e6
  }
  const without = await sizeMB()
  const labels = [`skep.host=${name}`, 'skep.host.https=secret:site'].flatMap((one) => [
    '--label-add',
    one,
  ])
  await manager.mustCli('service', 'update', '--quiet', ...labels, 'page')
  const here = { name: 'ours', address: `${far.address}:443`, pids: [farPid] }
  const across = { name: 'across', address: `${near.address}:443`, pids: [nearPid, farPid] }
  for (const { address } of [here, across]) await awaitPage(address)
  const withName = await sizeMB()

  const format = '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}'
  const container = await worker.mustCli('container', 'ls', '--quiet')
  const task = `${await worker.mustCli('container', 'inspect', '--format', format, container)}:${pagePort}`
  const rivals = [
    await startRival(far, {
      name: 'haproxy',
      port: 8_443,
      config: haproxyConfig(task),
      words: ['-db', '-f'],
    }),
    await startRival(far, {
      name: 'caddy',
      port: 9_443,
      config: caddyConfig(task),
      words: ['run', '--adapter', 'caddyfile', '--config'],
    }),
  ]
  console.log(await versionsOf(far, ['haproxy', 'caddy']))
  const chain = await startChain(task)
  const proxies = [here, ...rivals, across, chain]
  // Idle memory is measured first, because memory that is left over from large loads would be
  // reused.
  const idle = new Map<Proxy, number>()
  for (const proxy of proxies) idle.set(proxy, await idleKB(proxy))
  const port = {
    ...across,
    name: 'a published port',
    address: `${near.address}:8080`,
    isClear: true,
  } as const
  const costs = new Map<string, number[]>()
  // The first round warms up.
  for (let round = 0; round <= rounds; round++) {
    for (const load of loads) {
      for (const proxy of load === loads[0] ? [...proxies, port] : proxies) {
        const [key, cost] = [proxy.name + load.what, await measure(proxy, load)]
        costs.set(key, round === 0 ? [] : [...(costs.get(key) ?? []), cost])
      }
    }
  }
  const rows = [
    ...loads.map((load) => ({
      ...load,
      of: (proxy: Proxy) => median(costs.get(proxy.name + load.what) ?? [Number.NaN]),
    })),
    {
      what: `each of ${idleCount} idle connections`,
      unit: 'kB',
      max: 1.5,
      of: (proxy: Proxy) => idle.get(proxy) ?? 0,
    } as const,
  ]
  const beside = (ours: Proxy, rival: Proxy): Measurement[] =>
    rows.map(({ what, unit, max, of }) => ({
      what,
      unit,
      value: of(ours),
      beside: { name: rival.name, value: of(rival) },
      ...(ours === here && rival.name === 'haproxy' ? { budget: { of: 'ratio', max } } : {}),
    }))
  printMeasurements(
    'a domain with its task on this node: CPU, memory',
    rivals.flatMap((rival) => beside(here, rival)),
  )
  printMeasurements('its task on another node: both agents together', [
    ...beside(across, chain),
    ...beside(across, port)
      .slice(0, 1)
      .map((row): Measurement => ({ ...row, budget: { of: 'value', max: remoteUsMax } })),
  ])
  printMeasurements('the first domain, compared with the same agent before it', [
    {
      what: 'additional anonymous memory',
      unit: 'MB',
      value: withName - without,
      budget: { of: 'value', max: 9 },
    },
  ])
} finally {
  lab.close()
}
