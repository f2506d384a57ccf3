// Corrupts the state files of a node without Docker. The agent must still start, keep the corrupt
// files, report the problem and run everything else. A manager that cannot read its log or keys
// must not vote. The last test checks which files `uninstall` keeps.

import { existsSync, globSync, readFileSync, statSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import t, { type Test } from 'tap'
import { startAgent } from '../../support/agent.ts'
import { docker, mustDocker } from '../../support/docker-cli.ts'
import { imageArchive, shellImage } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'

const lab = await openLab({ hosts: 1 })
t.teardown(() => lab.close())
const host = lab.host(0)
const agent = await startAgent(host)
const state = agent.stateDirectory
const must = (...args: readonly string[]): Promise<string> =>
  mustDocker({ host: agent.url }, ...args)

const archive = join(host.directory, 'shell.tar')
writeFileSync(archive, imageArchive(shellImage()))
await must('import', archive, 'shell:1')
await agent.mustCli('init', '--advertise-addr', host.address)
await must('network', 'create', 'own')
const idle = "trap 'exit 0' TERM; sleep 1000 & wait"
const sleep = ['shell:1', 'sh', '-c', `echo precious > /data/file; ${idle}`] as const
const run = (name: string, ...args: readonly string[]): Promise<string> =>
  must('run', '-d', '--name', name, '--restart', 'always', ...args, ...sleep)
await run('plain', '--volume', 'plain:/data')
await run('linked', '--volume', 'linked:/data', '--network', 'own')
const lost = await run('lost', '--volume', 'lost:/data')
const web = ['--name', 'web', '--restart-delay', '100ms', 'shell:1', 'sh', '-c', idle]
await must('service', 'create', '--detach', ...web)
const running = async (): Promise<readonly string[]> =>
  (await must('ps', '--format', '{{.Names}}'))
    .split('\n')
    .map((name) => name.replace(/\..*/, ''))
    .sort()
const awaitRunning = (...names: readonly string[]): Promise<unknown> =>
  waitFor({ what: `${names.join()} to run`, timeoutMs: 30_000 }, async () => {
    return (await running()).join() === [...names].sort().join()
  })
await awaitRunning('lost', 'linked', 'plain', 'web')

type Spoil = (bytes: Buffer) => Uint8Array
const spoils = {
  empty: () => Buffer.alloc(0),
  garbage: (bytes) => bytes.map((byte) => byte ^ 0xa5),
} satisfies Record<string, Spoil>

/**
 * Stops the agent, corrupts the matching state files and starts the agent again. Returns the
 * corrupt contents by path.
 */
async function corrupt(
  patterns: readonly string[],
  how: Spoil,
): Promise<ReadonlyMap<string, Buffer>> {
  await agent.stop()
  const found = patterns.flatMap((pattern) => globSync(join(state, pattern)))
  const paths = found.filter((path) => !path.includes('.damaged'))
  const spoilt = new Map(paths.map((path) => [path, Buffer.from(how(readFileSync(path)))]))
  for (const [path, bytes] of spoilt) writeFileSync(path, bytes)
  await agent.start()
  return spoilt
}

/**
 * Checks that each corrupt file is kept in the state directory and is reported in the log and by
 * `info`.
 */
async function checkKept(t: Test, spoilt: ReadonlyMap<string, Buffer>): Promise<void> {
  const { Warnings } = (await agent.json({ path: '/info' })) as { Warnings: readonly string[] }
  // The agent's temporary files may vanish at any time.
  const kept = globSync(join(state, '**/*')).filter(
    (path) => /damaged/.test(path) && statSync(path).isFile(),
  )
  for (const [path, bytes] of spoilt) {
    t.ok(
      kept.some((each) => readFileSync(each).equals(bytes)),
      `${path} is kept`,
    )
    const place = path.replace(/\/(config\.json)$/, '')
    t.ok(
      Warnings.some((text) => text.includes(place)),
      `info reports ${place}`,
    )
    t.match(agent.log(), new RegExp(`ERROR storage.unreadable path=${place} `))
  }
}

for (const [what, how] of Object.entries(spoils)) {
  t.test(
    `small state files that are ${what} are set aside, and all containers keep running`,
    async (t) => {
      const others = ['worker/*', 'members.state', 'runtime-kind', 'version']
      const runtime = ['networks.json', 'volumes/*/volume.json', 'images/index']
      const spoilt = await corrupt([...others, ...runtime.map((name) => `runtime/${name}`)], how)
      t.ok(spoilt.size >= 9, [...spoilt.keys()].join())
      await awaitRunning('lost', 'linked', 'plain', 'web')
      await checkKept(t, spoilt)
      t.equal(await must('volume', 'ls', '--quiet'), 'linked\nlost\nplain')
      t.equal(await must('run', '--rm', '-v', 'plain:/d', 'shell:1', 'cat', '/d/file'), 'precious')
    },
  )
}

t.test('containers and their networks work again after file damage and a power cut', async (t) => {
  await corrupt(
    ['runtime/networks.json', 'runtime/containers/*/{request.json,wanted}'],
    spoils.empty,
  )
  await host.powerOff()
  await host.powerOn()
  await agent.start()
  // The restart policy was in the corrupt request file, so the containers must be started manually.
  for (const name of ['plain', 'linked', 'lost']) await must('start', name)
  await awaitRunning('lost', 'linked', 'plain', 'web')
  t.match(await must('exec', 'linked', 'ip', 'route'), /^default via 172\./)
})

t.test('a container with an unreadable configuration is set aside with its files', async (t) => {
  await must('exec', 'lost', 'sh', '-c', 'echo mine > /own')
  const spoilt = await corrupt([`runtime/containers/${lost}/config.json`], spoils.garbage)
  await awaitRunning('linked', 'plain', 'web')
  await checkKept(t, spoilt)
  const aside = join(state, 'runtime/containers.damaged', `${lost}.damaged`)
  t.equal(readFileSync(join(aside, 'upper/own'), 'utf8'), 'mine\n')
  await must('run', '--rm', '-v', 'lost:/d', 'shell:1', 'cat', '/d/file')
})

t.test(
  'a manager that cannot read its log or keys does not vote, and its tasks keep running',
  async (t) => {
    const info = (): Promise<string> =>
      must(
        'info',
        '--format',
        '{{.Swarm.LocalNodeState}} {{.Swarm.ControlAvailable}} {{.Swarm.Error}}',
      )
    const segments = globSync(join(state, 'raft/wal/*'))
    await agent.stop()
    const before = segments.map((path) => [path, readFileSync(path)] as const)
    const spoilt = await corrupt(['raft/wal/*'], spoils.garbage)
    t.match(await info(), /^error false .*(demote|restore)/s)
    t.match((await docker({ host: agent.url }, 'service', 'ls')).stderr, /does not vote/)
    await must('kill', await must('ps', '--quiet', '--filter', 'name=^web'))
    await awaitRunning('linked', 'plain', 'web')
    for (const [path, bytes] of spoilt)
      t.ok(readFileSync(path).equals(bytes), 'the corrupt log is not modified')
    await agent.stop()
    for (const [path, bytes] of before) writeFileSync(path, bytes)
    await agent.start()
    await waitFor({ what: 'the manager', timeoutMs: 30_000 }, async () => {
      return (await info()).startsWith('active true')
    })
    const [[path = '', bytes] = []] = await corrupt(['manager.key'], spoils.garbage)
    t.match(await info(), /^error false .*manager\.key/s)
    await awaitRunning('linked', 'plain', 'web')
    t.same(readFileSync(path), bytes)
  },
)

t.test(
  'a node that cannot read its identity keeps its containers and can leave by force',
  async (t) => {
    const spoilt = await corrupt(['node.key'], spoils.empty)
    await awaitRunning('linked', 'plain', 'web')
    t.match((await agent.cli('init')).stderr, /node\.key .*agent leave --force/)
    t.match((await agent.cli('info')).stderr, /WARNING: .*node\.key/)
    t.not(
      (await agent.cli('leave')).code,
      0,
      'leaving needs --force because the node may be the only manager',
    )
    await agent.mustCli('leave', '--force')
    const [path = '', bytes] = [...spoilt][0] ?? []
    t.same(readFileSync(`${path}.damaged`), bytes)
    t.equal(await must('info', '--format', '{{.Swarm.LocalNodeState}}'), 'inactive')
  },
)

t.test('uninstall stops only its own agent and keeps named volumes', async (t) => {
  const other = host.start('other', ['tail', '-f', '/dev/null', 'daemon'])
  const pid = await waitFor({ what: 'the other program', timeoutMs: 10_000 }, async () => {
    return (await host.run(['pgrep', '-f', '^tail -f /dev/null daemon'])).stdout.trim() || undefined
  })
  writeFileSync(join(state, 'agent.pid'), pid)
  const where = ['--state-dir', state, '--socket', agent.socket]
  const said = await agent.mustCli('uninstall', '--force', ...where)
  t.match(said, /^Stopped the agent\.$/m)
  t.match(said, /^Kept volumes in .*: linked, lost, plain\.$/m)
  t.match(said, '--remove-volumes')
  t.ok(other.isRunning, 'an unrelated process with the recorded PID keeps running')
  await other.kill()
  const parent = ['--state-dir', dirname(state), '--socket', agent.socket]
  t.match(await agent.cli('uninstall', '--force', ...parent), {
    code: 1,
    stderr: `${dirname(state)} contains no state of an agent, so nothing was removed`,
  })
  t.same(globSync(join(state, '*/*')), [join(state, 'runtime/volumes')])

  await agent.start()
  t.equal(await must('volume', 'ls', '--quiet'), 'linked\nlost\nplain')
  await must('import', archive, 'shell:1')
  t.equal(await must('run', '--rm', '-v', 'lost:/d', 'shell:1', 'cat', '/d/file'), 'precious')
  const disk = join(state, 'disk')
  await host.run(['sh', '-c', `mkdir ${disk} && mount -t tmpfs disk ${disk}`])
  t.match(await agent.cli('uninstall', '--force', '--remove-volumes', ...where), {
    code: 1,
    stderr: `cannot remove ${state}: a file system is mounted at ${disk}`,
  })
  t.ok(existsSync(join(state, 'runtime')), 'nothing was removed')
  await host.run(['umount', disk])
  await agent.mustCli('uninstall', '--force', '--remove-volumes', ...where)
  t.notOk(existsSync(state))
})
