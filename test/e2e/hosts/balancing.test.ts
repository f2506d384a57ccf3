// Tests gRPC balancing and sticky sessions in a cluster of two real agents.

import { dirname, join } from 'node:path'
import { build } from 'esbuild'
import t from 'tap'
import { waitFor } from '../../support/wait.ts'
import { openBareCluster } from '../support/bare-cluster.ts'

const image = 'nigelpoulton/ddd-web:1.0'
const cluster = await openBareCluster(t, { managers: 1, workers: 1 })
const { lab } = cluster
const must = (...words: readonly string[]): Promise<string> => cluster.must(0, ...words)
const create = (name: string, ...words: readonly string[]): Promise<string> =>
  must(
    ...['service', 'create', '--detach', '--name', name, '--replicas', '2'],
    ...['--label', 'skep.host.https=off', ...words],
  )

// The image has no gRPC server, so the host's Node and its libraries are mounted into the container.
const program = join(lab.directory, 'grpc.cjs')
await build({
  entryPoints: [join(import.meta.dirname, '../../support/programs/grpc.program.ts')],
  outfile: program,
  bundle: true,
  platform: 'node',
})
const mounts = [
  ...['/usr', '/lib', '/lib64'].map((path) => [path, path]),
  [dirname(process.execPath), '/lent'],
  [program, '/grpc.cjs'],
].flatMap(([source, target]) => ['--mount', `type=bind,source=${source},target=${target},readonly`])
await create(
  ...(['rpc', '--label', 'skep.host=rpc.lan:50051', '--label', 'skep.host.protocol=h2c'] as const),
  ...['--update-monitor', '100ms', ...mounts, image, '/lent/node', '/grpc.cjs', 'server'],
)
await create('web', '--label', 'skep.host=web.lan:8080', '--label', 'skep.host.sticky=true', image)

await t.test('a gRPC channel uses both nodes, and loses no call in a rolling update', async (t) => {
  const host = lab.host(0)
  const client = host.start('grpc', [process.execPath, program, 'client', `${host.address}:80`])
  const lines = (): readonly string[] => client.log().split('\n').slice(0, -1)
  const awaitTwoTasks = (others: readonly string[]): Promise<readonly string[]> =>
    waitFor(
      {
        what: 'calls that alternate between two tasks',
        timeoutMs: 180_000,
        describe: () => lines().slice(-20).join('\n'),
      },
      () => {
        const last = lines().slice(-20)
        const pair = [...new Set(last)]
        const isNew = pair.every((line) => line.startsWith('ok') && !others.includes(line))
        const isEven = last.length === 20 && last.every((line, at) => line === pair[at % 2])
        return isNew && isEven ? pair : undefined
      },
    )
  const old = await awaitTwoTasks([])
  const before = lines().length
  await must('service', 'update', '--detach', '--force', 'rpc')
  await awaitTwoTasks(old)
  await client.kill()
  t.same(
    lines()
      .slice(before)
      .filter((line) => !line.startsWith('ok')),
    [],
  )
})

await t.test('a sticky cookie works on both nodes and after an agent restarts', async (t) => {
  const visit = (place: number, cookie = '') =>
    waitFor({ what: 'the page', timeoutMs: 120_000 }, async () => {
      const headers = ['-H', 'Host: web.lan', '-H', `Cookie: ${cookie}`]
      const url = `http://${lab.host(place).address}/`
      const { stdout } = await lab.host(0).run(['curl', '-si', ...headers, url])
      const task = / on (\w+)</.exec(stdout)?.[1]
      return task === undefined
        ? undefined
        : { task, set: /^set-cookie: ([^;]*)/im.exec(stdout)?.[1] }
    })
  const cookies = new Map<string, string | undefined>()
  for (const place of [1, 0]) {
    cookies.clear()
    await waitFor({ what: 'a cookie of each task', timeoutMs: 120_000 }, async () => {
      const { task, set } = await visit(place)
      return cookies.set(task, set).size === 2
    })
  }
  const check = async (place: number): Promise<void> => {
    for (const [task, cookie] of [...cookies, ...[...cookies].reverse()])
      t.same(await visit(place, cookie), { task, set: undefined })
  }
  await check(0)
  await check(1)
  await cluster.agent(1).restart()
  await check(1)
})
