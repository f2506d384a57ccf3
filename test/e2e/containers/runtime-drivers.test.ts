// Tests volumes with driver options and the syslog log driver on a node without Docker. NFS, CIFS
// and journald need a virtual machine, and are tested in test/machines/drivers.test.ts.

import { once } from 'node:events'
import { mkdirSync, readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:net'
import { join } from 'node:path'
import t from 'tap'
import { startAgent } from '../../support/agent.ts'
import { savedImage } from '../../support/images/image-store.ts'
import { imageArchive, shellImage } from '../../support/images/images.ts'
import { tarOf } from '../../support/images/tar.ts'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'

const lab = await openLab({ hosts: 1 })
t.teardown(() => lab.close())
const host = lab.host(0)
const agent = await startAgent(host)
const image = 'shell:1'
const layers = [imageArchive(shellImage()), tarOf([{ path: 'data/seed', content: 'seed' }])]
writeFileSync(join(host.directory, 'image.tar'), savedImage({ names: [image], layers }))
await agent.mustCli('image', 'load', '--input', join(host.directory, 'image.tar'))
await agent.mustCli('init')

const idle = 'trap exit TERM; sleep 1000000 & wait'
const until = <T>(what: string, check: () => Promise<T | false> | T | false): Promise<T> =>
  waitFor({ what, timeoutMs: 60_000, describe: () => agent.log().slice(-2_000) }, check)
const mountCount = async (): Promise<number> =>
  (await host.run(['cat', '/proc/self/mounts'])).stdout.split('/runtime/mounts/').length - 1
const bind = (name: string, device: string, o = 'bind'): readonly string[] => [
  '--mount',
  `type=volume,src=${name},dst=/data,volume-opt=type=none,"volume-opt=o=${o}",volume-opt=device=${device}`,
]
const run = (flags: readonly string[], script: string) =>
  agent.cli('container', 'run', '--rm', ...flags, image, 'sh', '-c', script)
const serve = (name: string, flags: readonly string[], script: string): Promise<string> =>
  agent.mustCli(
    'service',
    'create',
    '--detach',
    '--no-resolve-image',
    '--name',
    name,
    ...flags,
    image,
    'sh',
    '-c',
    script,
  )

function makeDirectory(name: string): string {
  const path = join(host.directory, name)
  mkdirSync(path)
  return path
}

await t.test('a bind volume is filled once, and its files outlive the volume', async (t) => {
  const device = makeDirectory('bound')
  await serve('writer', bind('bound', device), `echo task >/data/written; ${idle}`)
  await until('the written file', () => readdirSync(device).includes('written'))
  t.equal(readFileSync(join(device, 'seed'), 'utf8'), 'seed')
  t.match(await agent.json({ path: '/volumes/bound' }), { Options: { o: 'bind', device } })
  t.match(await run(bind('frozen', device, 'bind,ro'), 'touch /data/x'), { stderr: /Read-only/ })
  const part = ['--mount', 'type=volume,src=bound,dst=/file,volume-subpath=written']
  t.equal((await run(part, 'cat /file')).stdout, 'task\n')
  await agent.mustCli('service', 'rm', 'writer')
  await until('the removal', () =>
    agent.mustCli('volume', 'rm', '-f', 'bound', 'frozen').then(() => true),
  )
  t.strictSame(readdirSync(device).sort(), ['seed', 'written'])
  t.equal(await mountCount(), 0)
})

await t.test('a tmpfs is shared across an agent restart, until its last user exits', async (t) => {
  const options = ['type=tmpfs', 'device=tmpfs', 'o=size=1m,uid=7'].flatMap((each) => ['-o', each])
  const misplaced = ['--label', 'skep.volume.copies=2']
  t.match(await agent.cli('volume', 'create', ...options, ...misplaced, 'memory'), {
    code: 0,
    stderr: /skep.volume.copies has no effect on a volume/,
  })
  t.equal(await mountCount(), 0)
  const flags = ['-v', 'memory:/data']
  await agent.mustCli(
    'container',
    'run',
    '-d',
    '--name',
    'first',
    ...flags,
    image,
    'sh',
    '-c',
    idle,
  )
  t.equal((await run(flags, 'touch /data/kept; stat -c %u /data')).stdout, '7\n')
  await agent.restart('kill')
  t.equal((await run(flags, 'ls /data')).stdout, 'kept\n')
  await agent.mustCli('container', 'rm', '--force', 'first')
  t.equal(await mountCount(), 0)
  t.match(await run(flags, 'ls /data | wc -l'), { code: 0, stdout: /^0\n/ })
  await agent.mustCli('volume', 'rm', 'memory')
})

await t.test('a volume that cannot be mounted is not created', async (t) => {
  const absent = join(host.directory, 'absent')
  const { stderr } = await run(['-v', 'other:/other', ...bind('refused', absent)], 'true')
  t.match(stderr, `cannot mount the directory ${absent} as volume refused: no such file`)
  const unknown = ['--mount', 'type=volume,src=refused,dst=/data,volume-opt=color=red']
  await serve('refused', ['--restart-condition', 'none', ...unknown], idle)
  await until('the refusal', async () =>
    (await agent.mustCli('service', 'ps', '--no-trunc', 'refused')).includes('invalid option: '),
  )
  t.equal(await agent.mustCli('volume', 'ls', '--quiet'), '')
  await agent.mustCli('service', 'rm', 'refused')
})

await t.test('an empty and unused volume takes the options of its first user', async (t) => {
  const device = makeDirectory('later')
  await agent.mustCli('volume', 'create', 'leftover')
  await run(bind('leftover', device), 'true')
  t.strictSame(readdirSync(device), ['seed'])
})

await t.test('syslog receives every line despite a dead server and an agent restart', async (t) => {
  const [path, shared] = [join(host.directory, 'syslog'), makeDirectory('signals')]
  const logging = ['--log-driver', 'syslog', '--log-opt', `syslog-address=unix://${path}`]
  const flags = [...logging, '--log-opt', 'tag={{.ImageName}}']
  const second = 'until [ -e /s/go ]; do sleep 0.1; done; seq 5001 6000; touch /s/done'
  const signals = ['--mount', `type=bind,src=${shared},dst=/s`]
  await serve('talker', [...flags, ...signals], `seq 5000; ${second}; ${idle}`)
  const isReported = async (): Promise<boolean> =>
    /talker\.1\.\w+ to unix:/.test((await agent.cli('status')).stdout)
  await until('the failure in the status', isReported)
  await until('the local copy of the log', async () =>
    (await agent.mustCli('service', 'logs', '--raw', 'talker')).endsWith('\n5000'),
  )

  let received = ''
  const server = createServer((socket) => socket.on('data', (bytes) => (received += bytes)))
  t.teardown(() => server.close())
  await once(server.listen(path), 'listening')
  await until('the buffered lines', () => received.endsWith(' 5000\n'))
  await until('the end of the failure', async () => !(await isReported()))
  await agent.stop()
  writeFileSync(join(shared, 'go'), '')
  await until('more output', () => readdirSync(shared).includes('done'))
  await agent.start()
  await until('the new lines', () => received.endsWith(' 6000\n'))
  await run(flags, 'printf 6001')
  await until('the line of a removed container', () => received.endsWith(' 6001\n'))
  const lines = received.trimEnd().split('\n')
  t.strictSame(
    lines.map((line) => Number(/^<30>.* shell:1\[\d+\]: (\d+)$/.exec(line)?.[1])),
    Array.from({ length: 6_001 }, (_, at) => at + 1),
  )
  await agent.mustCli('service', 'rm', 'talker')
})
