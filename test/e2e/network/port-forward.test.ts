// Tests `agent port-forward` on three nodes: the manager n1 and the worker n3 use the built-in runtime,
// and the worker n2 uses Docker behind NAT. The clients run in this process.

import { spawn } from 'node:child_process'
import { createHash, randomBytes } from 'node:crypto'
import { once } from 'node:events'
import { existsSync, mkdirSync, writeFileSync } from 'node:fs'
import type { Socket } from 'node:net'
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import { setTimeout as sleep } from 'node:timers/promises'
import t, { type Test } from 'tap'
import { closeNamespace, inNamespace, openNamespace } from '../../../net/linux/namespace.ts'
import { setUserTimeout } from '../../../net/linux/sockets/socket.ts'
import { dialStream } from '../../../net/linux/sockets/stream-socket.ts'
import { openSocket } from '../../../net/linux/sockets/tcp-socket.ts'
import { run } from '../../../scripts/process.ts'
import { agentCommand, startAgent } from '../../support/agent.ts'
import { startEngine } from '../../support/engine.ts'
import { applicationsOf, loadApplications } from '../../support/images/applications.ts'
import { importImage, shellImage } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import { releasedCommand, releasedSkipReason } from '../../support/released.ts'
import { hasSsh, prepareSsh } from '../../support/ssh.ts'
import { selectVariants } from '../../support/variants.ts'
import { waitFor } from '../../support/wait.ts'

const timeoutMs = 60_000
const variants = selectVariants(['usual', 'postgres', 'stall', 'release'], ['usual'])
const lab = await openLab({ hosts: 3 })
t.teardown(() => lab.close())
lab.host(1).putBehindNat()
const engine = await startEngine(lab.host(1))
const [n1, n2, n3] = await Promise.all([
  startAgent(lab.host(0)),
  startAgent(lab.host(1), { engine }),
  startAgent(lab.host(2)),
])
await Promise.all([n1, engine, n3].map((target) => importImage(target, shellImage())))
await n1.mustCli('swarm', 'init')
const token = await n1.mustCli('token', 'worker', '-q')
await Promise.all([n2, n3].map((agent) => agent.mustCli('join', token)))

const program = join(import.meta.dirname, '../../support/programs/private-ports.program.ts')
const libraries = ['/lib', '/lib64', '/usr'].filter((path) => existsSync(path))
const service = (node: string, more: object = {}): object => ({
  image: 'skep/shell:1',
  entrypoint: ['/node', '/ports.mts'],
  volumes: [
    ...[`${process.execPath}:/node:ro`, `${program}:/ports.mts:ro`],
    ...libraries.map((path) => `${path}:${path}:ro`),
  ],
  deploy: {
    placement: { constraints: [`node.hostname==${node}`] },
    update_config: { monitor: '1ms' },
  },
  ...more,
})
const project = join(lab.directory, 'shop')
mkdirSync(project)
const services = {
  near: service('n1'),
  nat: service('n2', { sysctls: { 'net.ipv6.conf.lo.disable_ipv6': 0 } }),
  far: service('n3'),
  host: service('n3', { command: ['host'], network_mode: 'host' }),
  guest: service('n2', { command: ['guest'], network_mode: 'service:nat' }),
}
writeFileSync(join(project, 'compose.yaml'), JSON.stringify({ services }))
await n1.mustCli(
  'stack',
  'deploy',
  '--detach=false',
  '--resolve-image=never',
  '-c',
  join(project, 'compose.yaml'),
  'shop',
)

// The command runs on the switch, where it has a loopback interface to itself and reaches the manager.
// It has the host name of n1, because a short name requires the machine that has deployed the project.
const switchPath = `/run/netns/${lab.namespace('sw')}`
const words = (args: readonly string[]) => [
  `--net=${switchPath}`,
  `--uts=/proc/${n1.pid}/ns/uts`,
  '--',
  ...agentCommand(),
  'port-forward',
  ...args,
]
const envWith = (env: object) => ({ PATH: process.env['PATH'], AGENT_HOST: n1.url, ...env })

/** Starts the command in the project's directory, and waits until it listens. */
async function forward(t: Test, name: string, port: number, env: object = {}) {
  const child = spawn('nsenter', words([name, `0:${port}`]), { env: envWith(env), cwd: project })
  t.teardown(() => void child.kill('SIGKILL'))
  const exited = once(child, 'exit')
  let output = ''
  for (const stream of [child.stdout, child.stderr])
    stream.on('data', (bytes) => {
      output += bytes
    })
  const until = <T>(what: string, ask: () => T | Promise<T>) =>
    waitFor({ what, timeoutMs, describe: () => output }, ask)
  const printed = (pattern: RegExp) => until(`${pattern}`, () => pattern.exec(output)?.[0])
  const localPort = Number(await printed(/(?<=Forwarding 127\.0\.0\.1:)\d+/))
  const open = (): Socket => openOnSwitch(localPort)
  const ask = (input: string | Uint8Array = ''): Promise<string> => text(open().end(input))
  return {
    localPort,
    open,
    ask,
    printed,
    output: () => output,
    /** Waits for a response, because the container's servers start a moment after the container. */
    responds: (want: string, input = '') => until(want, async () => (await ask(input)) === want),
    interrupt: async () => child.kill('SIGINT') && (await exited)[0],
  }
}

function openOnSwitch(port: number): Socket {
  const namespace = openNamespace(switchPath)
  try {
    const fd = inNamespace(namespace, () => dialStream({ host: '127.0.0.1', port }))
    setUserTimeout(fd, 0)
    return openSocket({ fd, allowHalfOpen: true })
  } finally {
    closeNamespace(namespace)
  }
}

const md5 = (bytes: Uint8Array | string): string => createHash('md5').update(bytes).digest('hex')
const upload = randomBytes(8 * 2 ** 20)
const keyOf = async (role: string) => ({
  AGENT_KEY: await n1.mustCli('key', 'create', '-q', role, '--role', role),
})
const admin = await keyOf('admin')

const ways = [
  ['the socket to the manager', 'near', {}],
  ['the socket to Docker behind NAT', 'nat', {}],
  ['an access key', 'far', admin],
  ...(hasSsh ? [['ssh', 'nat', { AGENT_HOST: `${prepareSsh(t).url}${n1.socket}` }] as const] : []),
] as const
for (const [way, name, env] of ways) {
  t.test(`large and parallel uploads with a half-close arrive through ${way}`, async (t) => {
    const sums = await forward(t, name, 7001, env)
    await sums.printed(new RegExp(`to shop_${name}\\.1 on n\\d\\. Press Ctrl-C to stop\\.`))
    await sums.responds(md5(''))
    t.equal(await sums.ask(upload), md5(upload))
    const inputs = Array.from({ length: way === 'ssh' ? 3 : 40 }, (_, at) => `client ${at}`)
    t.same(await Promise.all(inputs.map((input) => sums.ask(input))), inputs.map(md5))
    const idle = sums.open().resume()
    t.teardown(() => void idle.destroy())
    t.equal(await sums.interrupt(), 0, 'Ctrl-C ends the command while a connection is open')
  })
}

t.test('programs on ::1, on their own address and in shared networks are reached', async (t) => {
  const rows = [
    ['nat', 7002, 'six'],
    ['far', 7002, 'six'],
    ['nat', 7004, '[]'],
    ['far', 7004, '[]'],
    ['shop_host.1', 7006, 'host'],
    ['guest', 7006, 'guest'],
  ] as const
  for (const [name, port, word] of rows) {
    const greeting = await forward(t, name, port)
    t.ok(await greeting.responds(word), `${name}:${port}`)
    await greeting.interrupt()
  }
})

t.test('a closed port is explained, and a read key is refused', async (t) => {
  const closed = await forward(t, 'far', 9)
  t.equal(await closed.ask(), '')
  await closed.printed(
    /cannot forward to shop_far\.1 on n3: .* TCP port 9; it listens on 7001, 7002, 7003, 7004, 7005\n/,
  )
  const env = envWith(await keyOf('read'))
  const ended = await run('nsenter', words(['shop_far', '0:7001']), { env, timeoutMs })
  t.match(ended, { code: 1, stderr: /use a key with the role admin/ })
})

t.test('the listener outlives the task and the agents', async (t) => {
  const echo = await forward(t, 'far', 7003)
  const survives = async (what: string, disturb: () => Promise<unknown>): Promise<void> => {
    await echo.responds('hello', 'hello')
    const held = echo.open()
    held.write('x')
    await once(held, 'data')
    const closed = text(held).catch(() => '')
    await disturb()
    await closed
    held.destroy()
    t.ok(await echo.responds('again', 'again'), what)
  }
  await survives('a new task', () => n1.mustCli('service', 'update', '-d', '--force', 'shop_far'))
  await survives("a restart of the node's agent", () => n3.restart('kill'))
  await survives("a restart of the manager's agent", () => n1.restart())
  await n1.mustCli('service', 'scale', 'shop_far=0')
  await waitFor({ what: 'the reason', timeoutMs, describe: echo.output }, async () => {
    return (await echo.ask()) === '' && /no such task|task \w+ is shutdown/.test(echo.output())
  })
})

if (variants.includes('stall'))
  t.test('a client that stops reading stops the server', async (t) => {
    const [flood, sums] = [await forward(t, 'nat', 7005), await forward(t, 'nat', 7001)]
    const stalled = flood.open()
    t.teardown(() => void stalled.destroy())
    await once(stalled, 'readable')
    // The kernel would abort a connection with a user timeout after 12 seconds without progress.
    const { ask: written } = await forward(t, 'nat', 7004)
    await waitFor({ what: 'a blocked server', timeoutMs }, async () => {
      const before = await written()
      await sleep(15_000)
      return before !== '[]' && before === (await written())
    })
    t.equal(await sums.ask(upload), md5(upload), 'other connections to the node continue')
    let sizeBytes = 0
    for await (const bytes of stalled) {
      sizeBytes += bytes.length
      if (sizeBytes > 256 * 2 ** 20) break
    }
    t.ok(sizeBytes > 256 * 2 ** 20)
    await waitFor({ what: 'the end of the server', timeoutMs }, async () => {
      return (await written()) === '[]'
    })
  })

if (variants.includes('postgres'))
  t.test('psql and pgbench reach PostgreSQL', async (t) => {
    const applications = await applicationsOf('  image: postgres:17')
    await loadApplications(engine, applications)
    await n1.mustCli(
      ...[
        'service',
        'create',
        '-d',
        '--name',
        'db',
        '--constraint',
        'node.hostname==n2',
        '--no-resolve-image',
      ],
      ...[
        '-e',
        'POSTGRES_PASSWORD=hush',
        'postgres:17',
        'postgres',
        '-c',
        'listen_addresses=127.0.0.1',
      ],
    )
    await waitFor(
      { what: 'db', timeoutMs },
      async () => (await n1.cli('exec', 'db', 'true')).code === 0,
    )
    const { localPort, printed } = await forward(t, 'db', 5432, admin)
    await printed(/PostgreSQL may ask them for no password/)
    const client = (program: string, ...args: readonly string[]) =>
      lab.runOnSwitch(
        [
          ...['env', 'PGPASSWORD=hush', 'PGDATABASE=postgres', ...applications.client],
          ...[program, '-h', '127.0.0.1', '-p', `${localPort}`, '-U', 'postgres', ...args],
        ],
        timeoutMs,
      )
    await waitFor({ what: 'tables', timeoutMs }, async () => {
      const { code, stderr } = await client('pgbench', '-i')
      if (code !== 0) throw new Error(stderr)
      return true
    })
    t.match(await client('pgbench', '-c', '30', '-t', '10'), {
      code: 0,
      stdout: /processed: 300\/300/,
    })
    t.match(await client('psql', '-Atc', 'SELECT count(*) FROM pgbench_history'), {
      stdout: '300\n',
    })
  })

const skip = (await releasedSkipReason('2ebe45ec')) ?? false
if (variants.includes('release'))
  t.test('a released node or manager is named as too old', { skip }, async (t) => {
    const command = await releasedCommand(join(lab.directory, 'released'), '2ebe45ec')
    const fails = (name: string, pattern: RegExp) =>
      waitFor({ what: `${pattern}`, timeoutMs }, async () => {
        const { code, stderr } = await n1.cli('port-forward', name, '0:7001')
        return code === 1 && pattern.test(stderr)
      })
    await Promise.all([n2.stop(), n3.stop()])
    await Promise.all([startAgent(n2.host, { engine, command }), startAgent(n3.host, { command })])
    t.ok(await fails('shop_nat', /shop_nat\.1 on n2: the agent of that node is too old/))
    t.ok(await fails('shop_host', /shop_host\.1 on n3: the agent of that node is too old/))
    await n2.mustCli('swarm', 'leave')
    await n2.mustCli('swarm', 'init')
    await n2.mustCli('service', 'create', '--name', 'old', '--no-resolve-image', 'skep/shell:1')
    t.match(await n2.cli('port-forward', 'old', '0:80'), {
      code: 1,
      stderr: /this manager is too old/,
    })
  })
