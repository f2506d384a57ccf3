// Checks that data outside a plain named volume is either kept or reported: an image's VOLUME below
// a mount, a task that moves away from its bind directory, and a pinned directory.

import { mkdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { startAgent } from '../../support/agent.ts'
import { importImage, shellImage } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'
import { Cluster } from '../support/cluster.ts'

const lab = await openLab({ hosts: 2 })
t.teardown(() => lab.close())

/** Each host has its own disk at this path. */
const disk = join(lab.host(0).directory, '..', 'srv')
mkdirSync(disk)
const agents = await Promise.all(
  lab.hosts.map(async (host) => {
    mkdirSync(join(host.directory, 'disk/db'), { recursive: true })
    const { code, stderr } = await host.run(['mount', '--bind', join(host.directory, 'disk'), disk])
    if (code !== 0) throw new Error(stderr)
    const agent = await startAgent(host)
    await importImage(agent, shellImage('plain'))
    await importImage(agent, { ...shellImage('database'), volumes: ['/var/lib/pg/data'] })
    return agent
  }),
)
const cluster = new Cluster({ lab, agents, engines: [] })
await cluster.must(0, 'swarm', 'init')
await cluster.must(1, 'join', await cluster.must(0, 'token', 'worker', '-q'))
await cluster.awaitNodes((nodes) => nodes.filter(({ status }) => status === 'Ready').length === 2)

/** Creates a service that appends one line to the file at each start, and returns the warnings. */
async function create(
  name: string,
  image: string,
  file: string,
  ...flags: readonly string[]
): Promise<string> {
  const script = `trap 'exit 0' TERM; echo row >>${file}; sleep 1000 & wait`
  const service = ['-d', '--no-resolve-image', '--name', name, '--restart-delay', '100ms', ...flags]
  const { code, stderr } = await cluster.cli(
    0,
    'service',
    'create',
    ...service,
    image,
    'sh',
    '-c',
    script,
  )
  if (code !== 0) throw new Error(stderr)
  return stderr
}

const update = (name: string, ...flags: readonly string[]): Promise<string> =>
  cluster.must(0, 'service', 'update', '-d', '--no-resolve-image', ...flags, name)
const setAvailability = (node: string, value: string): Promise<string> =>
  cluster.must(0, 'node', 'update', '--availability', value, node)
const status = async (): Promise<string> =>
  (await cluster.cli(0, 'status')).stdout.replace(/\s+/g, ' ')

/** Waits until the line of the service's newest task matches, and returns that line. */
async function awaitTask(name: string, wanted: RegExp): Promise<string> {
  const format = '{{.Node}} {{.CurrentState}}|{{.Error}}'
  const ps = (): Promise<string> =>
    cluster.must(0, 'service', 'ps', '--no-trunc', '--format', format, name)
  let line = ''
  await waitFor({ what: `${wanted} of ${name}`, timeoutMs: 60_000, describe: ps }, async () => {
    line = (await ps()).split('\n')[0] ?? ''
    return wanted.test(line)
  })
  return line
}

t.test('an image VOLUME below a named volume is stored in that volume', async (t) => {
  const mount = ['--mount', 'src=pgdata,dst=/var/lib/pg', '--constraint', 'node.hostname==n1']
  t.equal(await create('named', 'database:1', '/var/lib/pg/data/table', ...mount), '')
  const path = join(lab.host(0).directory, 'state/runtime/volumes/pgdata/_data/data/table')
  const awaitRows = (rows: string): Promise<unknown> =>
    waitFor({ what: rows, timeoutMs: 60_000 }, async () => readFileSync(path, 'utf8') === rows)
  await awaitTask('named', /Running.*\|$/)
  await awaitRows('row\n')
  await update('named', '--force')
  await awaitRows('row\nrow\n')
  await cluster.must(0, 'service', 'rm', 'named')
})

t.test('an image VOLUME below a bind mount is reported until it has a mount', async (t) => {
  const mount = [
    '--mount',
    `type=bind,src=${disk},dst=/var/lib/pg`,
    '--constraint',
    'node.hostname==n1',
  ]
  t.match(
    await create('bound', 'database:1', '/var/lib/pg/data/table', ...mount),
    /does not keep its data: the image declares \/var\/lib\/pg\/data/,
  )
  const line = await awaitTask('bound', /Running.*\|"?data is not kept/)
  t.match(await status(), /bound does not keep its data/)
  await update('bound', '--mount-add', /add the mount (type=bind\S+)\. /.exec(line)?.[1] ?? '')
  await awaitTask('bound', /Running.*\|$/)
  t.notMatch(await status(), /does not keep/)
  await cluster.must(0, 'service', 'rm', 'bound')
})

t.test('a moved task is reported, and a pinned task waits for its directory', async (t) => {
  const directory = join(disk, 'db')
  const mount = ['--mount', `type=bind,src=${directory},dst=/data`]
  await setAvailability('n2', 'pause')
  await create('db', 'plain:1', '/data/table', ...mount)
  await awaitTask('db', /^n1 Running.*\|$/)
  await setAvailability('n2', 'active')
  await setAvailability('n1', 'drain')
  await awaitTask('db', /^n2 Running.*\|"?data left on n1/)
  t.match(
    await status(),
    `db.1 has moved to n2, but the data that it wrote to ${directory} is still on n1.`,
  )
  await setAvailability('n1', 'active')

  await update('db', '--label-add', 'skep.volume.pin=true')
  await awaitTask('db', /^n2 Running.*\|$/)
  t.equal(readFileSync(join(lab.host(1).directory, 'disk/db/table'), 'utf8'), 'row\n', 'no restart')
  t.match(await cluster.must(0, 'volume', 'ls'), /bind +\S+\/srv\/db +n2 +In use by db\.1/)
  await setAvailability('n2', 'drain')
  await awaitTask('db', /Pending.*waits for n2 \(drain\), which stores its directory/)
  t.match(
    (await cluster.cli(0, 'volume', 'rm', directory)).stderr,
    /db\.1 is pinned to this directory/,
  )
  await waitFor({ what: 'the release of the directory', timeoutMs: 60_000 }, async () => {
    // The command fails while the old task is still stopping.
    return (await cluster.cli(0, 'volume', 'rm', '-f', directory)).code === 0
  })
  await awaitTask('db', /^n1 Running.*\|$/)
})
