// Connects real clients to a manager's socket while the tasks run on another node. The clients are
// the docker CLI, the agent's CLI and dockerode. The test also sends the requests that Traefik,
// Prometheus and Portainer send to a swarm.

import { spawn } from 'node:child_process'
import { createRequire } from 'node:module'
import { PassThrough } from 'node:stream'
import { text } from 'node:stream/consumers'
import t from 'tap'
import { type ProcessResult, run } from '../../../scripts/process.ts'
import { agentCommand } from '../../support/agent.ts'
import { docker as dockerCli, mustDocker } from '../../support/docker-cli.ts'
import { waitFor } from '../../support/wait.ts'
import { openCluster } from '../support/cluster.ts'
import { shell } from '../support/one-node.ts'

const cluster = await openCluster(t, { managers: 1, workers: 1 })
const agent = cluster.agent(0)
const docker = (...args: readonly string[]): Promise<ProcessResult> =>
  dockerCli({ host: agent.url }, ...args)
const must = (...args: readonly string[]): Promise<string> =>
  mustDocker({ host: agent.url }, ...args)

const words = 'trap "exit 0" TERM; echo out; echo err >&2; while :; do sleep 0.1; done'
const place = ['--constraint', 'node.role==worker', '--detach']
await must('network', 'create', '--driver', 'overlay', 'hive')
await must(
  ...['service', 'create', '--name', 'far', '--replicas', '2', ...place, '--network', 'hive'],
  ...['--publish', '8088:8080', '--label', 'traefik.enable=true', shell, 'sh', '-c', words],
)
const [task, other] = await cluster.awaitRunning('far', 2)
if (task === undefined || other === undefined) throw new Error('two tasks run')
const container = `far.${task.Slot}.${task.ID}`
const containerId = task.Status.ContainerStatus?.ContainerID ?? ''

/** Runs a command in its own terminal and types `keys` once the command has printed `ready`. */
function onTerminal(
  command: string,
  keys = '',
): Promise<{ readonly code: number | null; readonly stdout: string }> {
  const env = { ...process.env, AGENT_HOST: agent.url, DOCKER_HOST: agent.url, SHELL: '/bin/sh' }
  const child = spawn('script', ['-qec', command, '/dev/null'], { env })
  const timer = setTimeout(() => child.kill(), 60_000)
  let stdout = ''
  child.stdout.on('data', (bytes: Buffer) => {
    const wasReady = stdout.includes('ready')
    stdout += bytes.toString()
    if (!wasReady && stdout.includes('ready')) child.stdin.write(keys)
  })
  return new Promise((resolve) => {
    child.on('close', (code) => {
      clearTimeout(timer)
      resolve({ code, stdout })
    })
  })
}
const agentWords = [...agent.host.enter, ...agentCommand()].join(' ')

t.test('the docker CLI can inspect and exec into a container on another node', async (t) => {
  t.equal(await must('exec', container, 'hostname'), containerId.slice(0, 12))
  t.equal(await must('exec', containerId.slice(0, 12), 'hostname'), containerId.slice(0, 12))
  t.match(await docker('exec', container, 'sh', '-c', 'echo oh >&2; exit 7'), {
    code: 7,
    stderr: 'oh\n',
  })
  t.match(await docker('logs', container), { code: 0, stdout: 'out\n', stderr: 'err\n' })
  t.equal(await must('inspect', '--format', '{{.Id}}', container), containerId)
  t.match(await must('top', container), 'sleep 0.1')
  const input = Buffer.alloc(3_000_000, 'bee')
  const words = ['--host', agent.url, 'exec', '--interactive', container, 'md5sum']
  const sum = await run('docker', words, { timeoutMs: 30_000, input })
  const wanted = await run('md5sum', [], { timeoutMs: 10_000, input })
  t.equal(sum.stdout, wanted.stdout, 'the command receives 3 MB of input followed by EOF')
  const tty = await onTerminal(`docker exec -it ${container} sh -c "tty; exit 4"`)
  t.match(tty, { code: 4, stdout: /\/dev\/pts\/0/ })
  t.match(await docker('exec', 'nobody', 'true'), { code: 1, stderr: /No such container: nobody/ })
  // Only the service may stop its containers, so `kill` is not forwarded to the other node.
  t.match(await docker('kill', container), { code: 1, stderr: /No such container/ })
})

t.test('agent exec accepts task IDs and slot names', async (t) => {
  const slot = `far.${task.Slot}`
  for (const name of [slot, task.ID.slice(0, 12)]) {
    t.match(await agent.cli('exec', name, 'hostname'), {
      code: 0,
      stdout: `${containerId.slice(0, 12)}\n`,
    })
  }
  t.match(await agent.cli('exec', '-e', 'A=b', '-w', '/tmp', slot, 'sh', '-c', 'echo $A $PWD'), {
    stdout: 'b /tmp\n',
  })
  t.match(await agent.cli('exec', slot, 'sh', '-c', 'echo oh >&2; exit 7'), {
    code: 7,
    stderr: 'oh\n',
  })
  t.equal((await agent.cli('exec', slot, 'nosuchprogram')).code, 126)
  t.match(await agent.cli('exec', 'far', 'true'), { code: 1, stderr: /far has 2 tasks.*far\.1/ })
  t.match(await agent.cli('exec', 'far.9', 'true'), { code: 1, stderr: /no such task or slot/ })
  t.match(await agent.cli('exec', '-it', slot, 'true'), { code: 1, stderr: /not a TTY/ })

  const sized = await onTerminal(
    `sh -c "stty rows 33 cols 77; ${agentWords} exec -it ${slot} sh -c 'sleep 1; stty size; exit 5'"`,
  )
  t.match(sized, { code: 5, stdout: /33 77/ })
  const sleeper = 'sh -c "echo ready; sleep 99"'
  const theirs = await onTerminal(`docker exec -it ${container} ${sleeper}`, '\x10\x11')
  const ours = await onTerminal(`${agentWords} exec -it ${slot} ${sleeper}`, '\x10\x11')
  t.same(ours, theirs, 'the detach keys and the terminal output are the same as with docker')
})

t.test(
  'services can use the host and none networks, and the ingress network is listed',
  async (t) => {
    const listed = await must('network', 'ls', '--format', '{{.Name}} {{.Driver}} {{.Scope}}')
    t.match(listed, 'ingress overlay swarm')
    for (const network of ['host', 'none']) {
      const words = ['--name', `on-${network}`, '--network', network, ...place, shell]
      await must('service', 'create', ...words)
    }
    for (const network of ['host', 'none']) {
      const [made] = await cluster.awaitRunning(`on-${network}`, 1)
      const id = made?.Status.ContainerStatus?.ContainerID ?? ''
      t.equal(await must('inspect', '--format', '{{.HostConfig.NetworkMode}}', id), network)
    }
    const refused = ['--detach', '--network', 'host', '--publish', '99:99', shell]
    t.match(
      (await docker('service', 'create', ...refused)).stderr,
      /cannot be published with network/,
    )
    await must('service', 'rm', 'on-host', 'on-none')
  },
)

t.test('dockerode creates, watches, updates and removes a service', async (t) => {
  const Docker = createRequire(import.meta.url)('dockerode')
  const client = new Docker({ socketPath: agent.socket })
  const events = await client.getEvents({ filters: { type: ['service'] } })
  const seen: string[] = []
  events.on('data', (bytes: Buffer) => {
    for (const line of bytes.toString().trim().split('\n')) seen.push(JSON.parse(line).Action)
  })
  const spec = {
    Name: 'ode',
    TaskTemplate: { ContainerSpec: { Image: shell, Command: ['sh', '-c', words] } },
    Mode: { Replicated: { Replicas: 1 } },
  }
  const { id } = await client.createService(spec)
  await cluster.awaitRunning('ode', 1)
  const service = client.getService(id)
  const { Version, Spec } = await service.inspect()
  await service.update({ ...Spec, version: Version.Index, Labels: { a: 'b' } })
  t.match(await client.listServices({ filters: { label: ['a=b'] } }), [{ ID: id }])
  const [made] = await client.listTasks({ filters: { service: ['ode'] } })
  t.equal((await client.getTask(made.ID).inspect()).ServiceID, id)
  t.equal((await client.swarmInspect()).Spec.Name, 'default')
  t.equal((await client.listNodes()).length, 2)

  const logs = await service.logs({ stdout: true, stderr: true })
  t.match(String(logs), /out\n/)
  const exec = await client
    .getContainer(containerId)
    .exec({ Cmd: ['cat'], AttachStdin: true, AttachStdout: true })
  const stream = await exec.start({ hijack: true, stdin: true })
  const [out, err] = [new PassThrough(), new PassThrough()]
  client.modem.demuxStream(stream, out, err)
  stream.on('end', () => out.end())
  stream.end('through and back')
  t.equal(await text(out), 'through and back')
  t.match(await exec.inspect(), { ExitCode: 0, Running: false })

  await service.remove()
  await waitFor({ what: 'events', timeoutMs: 10_000 }, () => seen.includes('remove'))
  t.same([...new Set(seen)], ['create', 'update', 'remove'])
  ;(events as unknown as PassThrough).destroy()
})

/** Parsed JSON that the test reads without type checks. */
// biome-ignore lint/suspicious/noExplicitAny: responses are only compared
type Json = any

const get = (path: string, filters?: object): Promise<Json> =>
  agent.json({
    path:
      filters === undefined
        ? path
        : `${path}?filters=${encodeURIComponent(JSON.stringify(filters))}`,
  })
const cidr = /^\d+\.\d+\.\d+\.\d+\/24$/

t.test('Traefik finds the addresses of services and tasks', async (t) => {
  for (const v of ['/v1.24', '/v1.44']) {
    t.type((await get(`${v}/version`)).ApiVersion, 'string')
    const [far] = (await get(`${v}/services`)).filter((each: Json) => each.Spec.Name === 'far')
    const scope = v === '/v1.24' ? { driver: { overlay: true } } : { scope: { swarm: true } }
    const networks: Json[] = await get(`${v}/networks`, scope)
    const hive = networks.find(({ Name }) => Name === 'hive')
    t.equal(far.Spec.EndpointSpec.Mode, 'vip')
    const vips: Json[] = far.Endpoint.VirtualIPs
    t.match(
      vips.find(({ NetworkID }) => NetworkID === hive.Id),
      { Addr: cidr },
    )
    const running = { service: { [far.ID]: true }, 'desired-state': { running: true } }
    const tasks: Json[] = await get(`${v}/tasks`, running)
    t.equal(tasks.length, 2)
    for (const { NodeID, NetworksAttachments } of tasks) {
      t.match((await get(`${v}/nodes/${NodeID}`)).Status, { Addr: '10.99.0.12' })
      t.match(NetworksAttachments, [{ Network: { ID: hive.Id }, Addresses: [cidr] }])
    }
  }
})

t.test('Prometheus finds tasks, and all addresses are in CIDR notation', async (t) => {
  const v = '/v1.41'
  const [tasks, services, nodes] = [
    await get(`${v}/tasks`, {}),
    await get(`${v}/services`),
    await get(`${v}/nodes`),
  ]
  await get(`${v}/networks`, {})
  for (const { Endpoint } of services) {
    for (const { Addr } of Endpoint.VirtualIPs ?? []) t.match(Addr, cidr)
  }
  for (const { NetworksAttachments, Status, NodeID, ServiceID } of tasks) {
    for (const { Addresses } of NetworksAttachments ?? []) t.match(Addresses, [cidr])
    t.ok(nodes.some(({ ID }: Json) => ID === NodeID))
    // The tasks of a service that was just removed may still be shutting down.
    if (!services.some(({ ID }: Json) => ID === ServiceID)) continue
    const { Config } = await get(`${v}/containers/${Status.ContainerStatus.ContainerID}/json`)
    t.equal(
      Config.Labels['com.docker.swarm.service.name'],
      'far',
      'containers on the other node can be inspected',
    )
  }
  t.match(nodes[0], { Description: { Platform: {}, Engine: {} }, Status: {} })
})

t.test('Portainer sees a swarm that it can manage', async (t) => {
  t.match(await get('/info'), {
    Swarm: { ControlAvailable: true, NodeID: /\w/, Nodes: 2, Managers: 1 },
  })
  t.match(await get('/nodes'), [
    { Description: { Resources: { NanoCPUs: Number, MemoryBytes: Number } } },
    {},
  ])
  for (const path of ['/containers/json?all=1', '/images/json', '/networks', '/system/df']) {
    t.ok(await get(path), path)
  }
  t.match(await get('/volumes'), { Volumes: Array })
  t.match(await get('/services?status=true'), [{ ServiceStatus: { RunningTasks: 2 } }])
})
