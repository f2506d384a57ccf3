// Passes every flag of `service create` and `service update` to a real Swarm, and to Skep through
// both CLIs. All must produce the same service and the same container. On a node without Docker,
// programs in the container must also see the same environment as in Swarm.

import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { mustDocker, docker as runDocker } from '../../support/docker-cli.ts'
import { startEngine } from '../../support/engine.ts'
import { startGuardedRegistry } from '../../support/images/guarded-registry.ts'
import { importImage, shellImage } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'
import { openBareNode, openOneNode, shell, web1 } from '../support/one-node.ts'

const engineFlags = ['--node-generic-resource', 'ssd=9']
const node = await openOneNode(t, { engineFlags })
const swarm = await startEngine(node.client, { flags: engineFlags })
await importImage(swarm, shellImage())
await mustDocker({ host: swarm.url }, 'swarm', 'init')
const bareLab = await openLab({ hosts: 1 })
t.teardown(() => bareLab.close())
const bareNode = await openBareNode(bareLab, bareLab.host(0), engineFlags)
await bareNode.must('swarm', 'init')

const envFile = join(node.lab.directory, 'env')
writeFileSync(envFile, '# a comment\nFROM_FILE=1\nB=file\n')
const file = join(node.lab.directory, 'file')
writeFileSync(file, 'text\n')

type Run = (...args: readonly string[]) => Promise<string>

/** A combination of a CLI and a cluster that creates the service. */
interface Variant {
  readonly name: string
  readonly run: Run
  readonly port: number
  /** The Docker API that serves the containers, and the directory of its host. */
  readonly engine: { readonly url: string; readonly host: { readonly directory: string } }
}

const real: Variant = {
  name: 'swarm',
  run: (...args) => mustDocker({ host: swarm.url }, ...args),
  port: 8091,
  engine: swarm,
}
const ways: readonly Variant[] = [
  { name: 'docker', run: (...args) => node.must(...args), port: 8092, engine: node.engine },
  { name: 'agent', run: (...args) => node.agent.mustCli(...args), port: 8093, engine: node.engine },
]
const bare: Variant = {
  name: 'bare',
  run: (...args) => bareNode.must(...args),
  port: 8094,
  engine: bareNode.agent,
}

for (const { run } of [real, ...ways.slice(0, 1), bare]) {
  for (const kind of ['secret', 'config']) {
    for (const name of ['one', 'two']) await run(kind, 'create', `${kind}-${name}`, file)
  }
}

const stay = "trap 'exit 0' TERM INT; sleep 1000000 & wait"

function createFlags({ name, port }: Variant): readonly string[] {
  return [
    ...['--detach', '--no-resolve-image', '--name', `all-${name}`, '--replicas', '1'],
    ...['--entrypoint', 'sh -c', '--workdir', '/tmp', '--user', 'nobody', '--group', '100'],
    ...['--hostname', 'box-{{.Task.Slot}}', '--env-file', envFile, '--env', 'A=1', '--env', 'B=2'],
    ...['--label', 'l=1', '--container-label', 'c=2'],
    ...['--mount', 'type=volume,source=vol,target=/vol,volume-label=x=y,volume-nocopy'],
    ...['--mount', 'type=bind,source=/usr,target=/b,readonly,bind-propagation=private'],
    ...['--mount', 'type=tmpfs,target=/t,tmpfs-size=1m,tmpfs-mode=700'],
    ...['--cap-add', 'NET_ADMIN', '--cap-drop', 'CHOWN', '--ulimit', 'nofile=100:200'],
    ...['--sysctl', 'net.ipv4.ip_unprivileged_port_start=80', '--init', '--read-only', '--tty'],
    ...['--stop-signal', 'SIGINT', '--stop-grace-period', '7s', '--health-cmd', 'true'],
    ...['--health-interval', '5s', '--health-timeout', '4s', '--health-retries', '2'],
    ...['--health-start-period', '1s', '--host', 'h:1.2.3.4', '--host', 'i:1.2.3.4'],
    ...['--dns', '192.0.2.1', '--dns-search', 's.example', '--dns-option', 'ndots:2'],
    ...['--limit-cpu', '0.5', '--limit-memory', '64m', '--limit-pids', '50'],
    ...['--reserve-cpu', '0.1', '--reserve-memory', '16m'],
    ...['--generic-resource', 'ssd=2'],
    ...['--log-driver', 'json-file', '--log-opt', 'max-size=1m'],
    ...['--restart-condition', 'on-failure', '--restart-delay', '1s', '--restart-window', '20s'],
    ...['--restart-max-attempts', '3', '--constraint', 'node.role==manager'],
    ...['--constraint', 'node.platform.os!=windows', '--placement-pref', 'spread=node.labels.z'],
    ...['--replicas-max-per-node', '1', '--endpoint-mode', 'dnsrr'],
    ...['--publish', `mode=host,target=80,published=${port}`],
    ...[
      '--secret',
      'secret-one',
      '--config',
      'source=config-one,target=/one,uid=7,gid=8,mode=0400',
    ],
    ...['--update-parallelism', '2', '--update-delay', '1s', '--update-monitor', '1s'],
    ...['--update-failure-action', 'rollback', '--update-max-failure-ratio', '0.25'],
    ...['--update-order', 'stop-first', '--rollback-parallelism', '0', '--rollback-delay', '2s'],
    ...['--rollback-monitor', '3s', '--rollback-failure-action', 'continue'],
    ...['--rollback-max-failure-ratio', '0.5', '--rollback-order', 'start-first'],
    ...[shell, stay],
  ]
}

function updateFlags({ port }: Variant): readonly string[] {
  return [
    ...[
      '--detach',
      '--no-resolve-image',
      '--image',
      shell,
      '--args',
      `'${stay.replaceAll("'", '"')}'`,
    ],
    ...['--entrypoint', 'sh -e -c', '--workdir', '/', '--user', 'root', '--hostname', 'other'],
    ...['--group-add', '101', '--group-rm', '100', '--env-add', 'C=3', '--env-rm', 'A'],
    ...['--label-add', 'm=2', '--label-rm', 'l'],
    ...['--container-label-add', 'd=3', '--container-label-rm', 'c'],
    ...['--mount-add', 'type=tmpfs,target=/u', '--mount-rm', '/t'],
    ...['--cap-add', 'CHOWN', '--cap-drop', 'KILL', '--ulimit-add', 'nproc=500'],
    ...['--ulimit-rm', 'nofile', '--sysctl-add', 'net.ipv4.ip_default_ttl=65'],
    ...['--sysctl-rm', 'net.ipv4.ip_unprivileged_port_start', '--init=false', '--read-only=false'],
    ...['--tty=false', '--stop-signal', 'SIGTERM', '--stop-grace-period', '8s'],
    ...['--health-cmd', 'test 1', '--health-interval', '6s', '--health-retries', '3'],
    ...['--host-add', 'j:1.2.3.5', '--host-rm', 'h:1.2.3.4'],
    ...['--dns-add', '192.0.2.2', '--dns-rm', '192.0.2.1', '--dns-search-add', 't.example'],
    ...['--dns-search-rm', 's.example', '--dns-option-add', 'attempts:1'],
    ...['--dns-option-rm', 'ndots:2', '--limit-cpu', '0.4', '--limit-memory', '65m'],
    ...['--limit-pids', '51', '--reserve-cpu', '0.2', '--reserve-memory', '17m'],
    ...['--generic-resource-add', 'ssd=1'],
    ...['--log-driver', 'json-file', '--log-opt', 'max-size=2m'],
    ...['--restart-condition', 'any', '--restart-delay', '2s', '--restart-max-attempts', '4'],
    ...['--restart-window', '21s', '--constraint-add', 'node.hostname!=nobody'],
    ...['--constraint-rm', 'node.platform.os!=windows', '--replicas-max-per-node', '2'],
    ...[
      '--placement-pref-add',
      'spread=node.labels.y',
      '--placement-pref-rm',
      'spread=node.labels.z',
    ],
    ...['--publish-add', `mode=host,target=81,published=${port + 10}`, '--publish-rm', '80'],
    ...['--secret-add', 'secret-two', '--secret-rm', 'secret-one'],
    ...['--config-add', 'config-two', '--config-rm', 'config-one'],
    ...['--update-parallelism', '1', '--update-delay', '0s', '--update-monitor', '2s'],
    // The tasks cannot start in every lab. The test compares the spec, so a failure must not roll
    // it back.
    ...['--update-failure-action', 'pause', '--rollback-order', 'stop-first', '--force'],
  ]
}

/** Returns the service's spec without the names, IDs and ports that differ between the variants. */
async function specOf({ name, run, port }: Variant): Promise<unknown> {
  const text = await run('service', 'inspect', `all-${name}`, '--format', '{{json .Spec}}')
  const same = text
    .replaceAll(`all-${name}`, 'all')
    .replaceAll(/"(SecretID|ConfigID)":"\w{25}"/g, '"$1":""')
    .replaceAll(new RegExp(`${port}|${port + 10}`, 'g'), '1')
  const spec = JSON.parse(same) as { TaskTemplate: { ContainerSpec: { Env: string[] } } }
  // The docker CLI keeps the variables in a map while it updates them, so their order is arbitrary.
  spec.TaskTemplate.ContainerSpec.Env.sort()
  return spec
}

/** The container labels that Skep adds and Swarm does not, each with its purpose. */
const added: Readonly<Record<string, string>> = {
  'skep.node': 'identifies the node that owns the container',
  'skep.slot': 'lets a restarted agent adopt the container',
  'skep.spec-version': 'lets a restarted agent adopt the container',
}

interface ContainerJson {
  readonly Path: string
  readonly Args: readonly string[]
  readonly Config: Record<string, unknown> & {
    readonly Env: readonly string[]
    readonly Labels: Record<string, string>
  }
  readonly HostConfig: Record<string, unknown> & { readonly Mounts: readonly { Target: string }[] }
  readonly Mounts: readonly MountJson[]
}

interface MountJson {
  readonly Destination: string
}

/** Returns the ID of the service's newest container. */
async function newestOf({ name, engine }: Variant, isFirst: boolean): Promise<string> {
  const filter = `label=com.docker.swarm.service.name=all-${name}`
  return await waitFor({ what: `a container of all-${name}`, timeoutMs: 30_000 }, async () => {
    const ids = (await mustDocker({ host: engine.url }, 'ps', '-aq', '--filter', filter)).split(
      '\n',
    )
    return ids.length > (isFirst ? 0 : 1) && ids[0] !== '' ? ids[0] : undefined
  })
}

/** Inspects the newest container and removes the fields that are expected to differ. */
async function containerOf(way: Variant, isFirst: boolean): Promise<ContainerJson> {
  const { port, engine } = way
  const text = (await mustDocker({ host: engine.url }, 'inspect', await newestOf(way, isFirst)))
    .replaceAll(new RegExp(`"${port}"|"${port + 10}"`, 'g'), '"1"')
    .replaceAll(engine.host.directory, '')
  const [{ Path, Args, Config, HostConfig, Mounts }] = JSON.parse(text) as [ContainerJson]
  const labels = Object.entries(Config.Labels).filter(
    ([key]) => !(key in added) && !key.startsWith('com.docker.swarm.'),
  )
  // Skep passes secrets and configs to the engine as mounts, whereas Swarm uses an internal
  // mechanism.
  const isFile = (path: string): boolean => /^\/run\/secrets\/|^\/one$|^\/config-two$/.test(path)
  return {
    Path,
    Args,
    Config: {
      ...Config,
      Env: Config.Env.toSorted(),
      Labels: Object.fromEntries(labels),
      StopTimeout: undefined,
    },
    HostConfig: {
      ...HostConfig,
      Mounts: HostConfig.Mounts.filter(({ Target }) => !isFile(Target)),
      // These fields have different values with the same meaning.
      RestartPolicy: undefined,
      NetworkMode: undefined,
      Isolation: undefined,
      // Skep turns a memory reservation into a soft limit, whereas Swarm does not pass it to the
      // engine.
      MemoryReservation: undefined,
      CgroupParent: undefined,
    },
    // The engine returns the mounts in arbitrary order.
    Mounts: Mounts.filter(({ Destination }) => !isFile(Destination)).toSorted(byDestination),
  }
}

function byDestination(a: MountJson, b: MountJson): number {
  return a.Destination < b.Destination ? -1 : 1
}

/** Fields that an engine fills in with its own defaults. */
const ofEngines = [
  ...['CgroupnsMode', 'IpcMode', 'Runtime', 'ConsoleSize', 'MaskedPaths', 'ReadonlyPaths'],
]

/** Returns the container's settings without empty values and engine defaults. */
function explicitSettings(container: ContainerJson): unknown {
  const isEmpty = (value: unknown): boolean =>
    typeof value === 'object' && value !== null
      ? Object.keys(value).length === 0
      : !value || String(value).startsWith('DOCKER_RESOURCE_')
  const text = JSON.stringify(container).replaceAll('/state/runtime/volumes', '/data/volumes')
  return JSON.parse(text, (key, value) => {
    if (ofEngines.includes(key) || isEmpty(value)) return undefined
    return Array.isArray(value) ? value.filter((each) => each !== undefined) : value
  })
}

/** A script that prints the environment as a program in the container sees it. */
const look = `id; hostname; pwd; env | grep -v DOCKER_RESOURCE | sort
  grep -E '^(Uid|Gid|Groups|Cap|NoNewPrivs|Seccomp:)' /proc/self/status
  cat /proc/self/limits /etc/hosts /etc/resolv.conf
  cat /proc/sys/net/ipv4/ip_unprivileged_port_start /proc/sys/net/ipv4/ip_default_ttl
  [ $(cat /proc/1/comm) = sh ] || echo there is an init
  cd /sys/fs/cgroup; cat memory/memory.limit_in_bytes pids/pids.max cpu/cpu.cfs_quota_us
  cat memory.max pids.max cpu.max
  stat -c '%A %u %g %s %n' /one /config-two /run/secrets/*; cat /run/secrets/*
  stat -c '%A %u %g %t %T %n' /dev/* /t /u /vol /b
  touch /x /tmp/x /vol/x /t/x /u/x /b/x; echo >> /etc/hosts
  awk '{ split($4, options, ","); print $2, $3, options[1] }' /proc/self/mounts | sort |
    grep -vE '^/(sys/fs/cgroup|sbin/docker-init|proc/interrupts|sys/devices/virtual/powercap)'`

async function seenIn(way: Variant, isFirst: boolean): Promise<string> {
  const id = await newestOf(way, isFirst)
  // A container is listed as soon as it has been created.
  await waitFor({ what: `start of ${id}`, timeoutMs: 60_000 }, async () => {
    return (
      (await mustDocker({ host: way.engine.url }, 'inspect', '-f', '{{.State.Running}}', id)) ===
      'true'
    )
  })
  const text = await mustDocker({ host: way.engine.url }, 'exec', id, 'sh', '-c', `(${look}) 2>&1`)
  // Docker's runc sometimes raises the soft limit on open files for programs started with exec.
  return text.replaceAll(/172\.17\.0\.\d+|(?<=Max open files +)\d+ +/g, 'OWN ')
}

async function compare(t: Test, isFirst: boolean): Promise<void> {
  const spec = await specOf(real)
  for (const way of ways)
    t.same(await specOf(way), spec, `the spec from the ${way.name} CLI matches`)
  const container = await containerOf(real, isFirst)
  for (const way of ways) {
    t.same(
      await containerOf(way, isFirst),
      container,
      `the container from the ${way.name} CLI matches`,
    )
  }
  t.same(
    explicitSettings(await containerOf(bare, isFirst)),
    explicitSettings(container),
    'the container on a node without Docker matches',
  )
  t.equal(
    await seenIn(bare, isFirst),
    await seenIn(real, isFirst),
    'programs see the same environment on a node without Docker',
  )
}

t.test('service create gives the same result as in Swarm', async (t) => {
  for (const way of [real, ...ways, bare]) await way.run('service', 'create', ...createFlags(way))
  await compare(t, true)
})

t.test('service update gives the same result as in Swarm', async (t) => {
  for (const way of [real, ...ways, bare]) {
    await way.run('service', 'update', ...updateFlags(way), `all-${way.name}`)
  }
  await compare(t, false)
})

t.test('templates can refer to the task, its node and its secrets', async (t) => {
  const text =
    '{{.Node.Hostname}} {{.Service.Name}} {{.Task.Slot}} {{secret "secret-one"}} {{env "X"}} {{.Service.Labels.a}}'
  const path = join(node.lab.directory, 'template')
  writeFileSync(path, text)
  await node.must('config', 'create', '--template-driver', 'golang', 'told', path)
  const env = ['--env', 'X={{.Service.Name}}/{{.Node.Platform}}', '--env', 'S={{.Task.Slot}}']
  const mount = 'type=volume,source=v-{{.Task.Slot}},target=/d/{{.Task.Slot}}'
  const files = ['--config', 'source=told,target=/told', '--secret', 'secret-one']
  const rest = [
    '--hostname',
    '{{.Node.Hostname}}-{{.Task.Slot}}',
    '--mount',
    mount,
    ...files,
    shell,
  ]
  await node.create('tp', '--no-resolve-image', '--label', 'a=b', ...env, ...rest)
  await node.awaitRunning('tp', { count: 1 })
  const [name = ''] = await node.containers('tp')
  const see = (...args: readonly string[]): Promise<string> =>
    node.engineMust('exec', name, ...args)
  t.equal(await see('hostname'), 'n1-1')
  t.equal(await see('cat', '/told'), 'n1 tp 1 text\n tp/{x86_64 linux} b')
  t.equal(await see('sh', '-c', 'echo $S; ls /d'), '1\n1')
  const bad = await node.docker('service', 'create', '-d', '--env', 'A={{.Nope}}', shell)
  t.match(bad.stderr, `at <.Nope>: can't evaluate field Nope in type *template.Context`)
  await node.remove('tp')
})

for (const on of [node, bareNode]) {
  const kind = on === node ? 'with Docker' : 'without Docker'
  t.test(`--shm-size sets the size of /dev/shm on a node ${kind}`, async (t) => {
    const size = ['--shm-size', '2m']
    await on.agent.mustCli('service', 'create', '-d', '--name', 'shm', ...size, shell)
    await on.awaitRunning('shm', { count: 1 })
    const [first = ''] = await on.containers('shm')
    const look = ['df', '-k', '/dev/shm']
    t.match(await on.engineMust('exec', first, ...look), / 2048 /)
    // The docker CLI sends the spec back without the fields that it does not know.
    await on.must('service', 'update', '-d', '--env-add', 'A=1', 'shm')
    const next = await waitFor({ what: 'new container', timeoutMs: 60_000 }, async () => {
      return (await on.containers('shm')).find((each) => each !== first)
    })
    // The new container is created while the old task is still running.
    const usage = await waitFor({ what: 'start of the new container', timeoutMs: 60_000 }, () =>
      on.engineMust('exec', next, ...look),
    )
    t.match(usage, / 2048 /)
    t.match(await on.agent.mustCli('service', 'inspect', '--pretty', 'shm'), 'ShmSize:\t2MiB')
    await on.remove('shm')
  })

  t.test(`labels grant devices and privileges on a node ${kind}`, async (t) => {
    const labels = ['--label', 'skep.devices=/dev/fuse,/dev/zero:/dev/nothing:r']
    await on.create('dev', '--no-resolve-image', ...labels, shell)
    await on.awaitRunning('dev', { count: 1 })
    const [name = ''] = await on.containers('dev')
    t.match(await on.engineMust('exec', name, 'ls', '/dev'), /fuse[\s\S]*nothing/)
    await on.must('service', 'update', '-d', '--label-add', 'skep.privileged=true', 'dev')
    // The machine may not allow privileged containers, so the test checks only that the mode is
    // requested.
    const next = await waitFor({ what: 'new container', timeoutMs: 60_000 }, async () => {
      return (await on.containers('dev')).find((each) => each !== name)
    })
    t.equal(await on.engineMust('inspect', '--format', '{{.HostConfig.Privileged}}', next), 'true')
    await on.remove('dev')
  })
}

t.test('a tag is resolved to its digest, and nodes pull with the given credentials', async (t) => {
  const registry = await startGuardedRegistry(node.host)
  t.teardown(() => registry.daemon.stop())
  const image = `${registry.name}/skep/shell:1`
  const push = async (from: string): Promise<string> => {
    await node.engineMust('tag', from, image)
    const env = { DOCKER_CONFIG: registry.login }
    await mustDocker({ host: node.engine.url, env }, 'push', image)
    const format = ['--format', '{{index .RepoDigests 0}}']
    const digest = (await node.engineMust('inspect', ...format, image)).split('@')[1] ?? ''
    await node.engineMust('rmi', image)
    return digest
  }
  const digest = await push(shell)
  const docker = (...args: readonly string[]) =>
    runDocker({ host: node.agent.url, env: { DOCKER_CONFIG: registry.login } }, ...args)
  const created = await docker(
    'service',
    'create',
    '-d',
    '--name',
    'r1',
    '--with-registry-auth',
    image,
  )
  t.equal(created.stderr, '', 'there is no warning when the registry responds')
  const [task] = await node.awaitRunning('r1', { count: 1 })
  t.equal(task?.Spec.ContainerSpec.Image, `${image}@${digest}`)
  const other = await push(web1)
  t.not(other, digest)
  await docker('service', 'update', '-d', '--with-registry-auth', '--image', image, 'r1')
  await node.awaitRunning('r1', { count: 1, image: `${image}@${other}` })
  const stranger = await node.docker('service', 'create', '-d', '--name', 'r2', `${image}1`)
  t.match(stranger.stderr, /could not be accessed on a registry to record\nits digest/)
  await node.awaitPs('r2', /Rejected .*".* requires credentials for /)
  await node.remove('r1', 'r2')
})
