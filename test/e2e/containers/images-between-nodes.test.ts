// Tests image transfer between nodes. A cluster needs no registry if one node has the image,
// whether or not the nodes use Docker. A node that has a different image under the same name must
// still run the correct image. One `agent login` gives all nodes access to a private registry.

import { randomBytes } from 'node:crypto'
import { cpSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { type ProcessResult, run } from '../../../scripts/process.ts'
import { agentCommand, startAgent } from '../../support/agent.ts'
import { mustDocker } from '../../support/docker-cli.ts'
import { startEngine } from '../../support/engine.ts'
import { startGuardedRegistry } from '../../support/images/guarded-registry.ts'
import { savedImage } from '../../support/images/image-store.ts'
import { imageArchive, shellImage } from '../../support/images/images.ts'
import { tarOf } from '../../support/images/tar.ts'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'

const lab = await openLab({ hosts: 3 })
t.teardown(() => lab.close())
const engine = await startEngine(lab.host(0))
const withDocker = await startAgent(lab.host(0), { engine })
const bare = [await startAgent(lab.host(1)), await startAgent(lab.host(2))] as const
await withDocker.mustCli('init')
for (const agent of bare)
  await agent.mustCli('join', await withDocker.mustCli('token', 'worker', '-q'))

/** Imports an image that prints its version on a node, and returns the image's ID on that node. */
async function importVersion(
  agent: typeof withDocker,
  name: string,
  version: string,
): Promise<string> {
  const path = join(agent.host.directory, 'image.tar')
  const files = [{ path: 'version', content: `${version}\n` }]
  writeFileSync(path, imageArchive({ ...shellImage(), files }))
  const command = "CMD cat /version; trap 'exit 0' TERM; sleep 1000 & wait"
  return await mustDocker({ host: agent.url }, 'import', '--change', command, path, name)
}

/**
 * Waits until all three nodes run a task of the service, and returns the lines that the tasks
 * printed.
 */
async function saidEverywhere(service: string): Promise<readonly string[]> {
  const describe = (): Promise<string> => withDocker.mustCli('service', 'ps', '--no-trunc', service)
  return await waitFor({ what: `3 lines of ${service}`, timeoutMs: 90_000, describe }, async () => {
    const lines = (await withDocker.mustCli('service', 'logs', '--raw', service)).split('\n')
    return lines.length === 3 ? lines : undefined
  })
}

const create = ['service', 'create', '--detach', '--mode', 'global', '--name'] as const

await t.test('an image of a Docker node runs on nodes without Docker', async (t) => {
  const id = await importVersion(withDocker, 'one:1', 'one')
  await withDocker.mustCli(...create, 'one', 'one:1')
  t.strictSame(await saidEverywhere('one'), ['one', 'one', 'one'])
  for (const agent of bare) {
    t.match(await agent.mustCli('image', 'ls', '--no-trunc', '--format', '{{.ID}}'), id)
  }
})

await t.test(
  'an image on a node without Docker runs on all nodes when referenced by ID',
  async (t) => {
    const id = await importVersion(bare[0], 'two:1', 'two')
    await withDocker.mustCli(...create, 'two', `two:1@${id}`)
    t.strictSame(await saidEverywhere('two'), ['two', 'two', 'two'])
  },
)

await t.test('an image name is resolved on the node where the service was created', async (t) => {
  await importVersion(withDocker, 'three:1', 'new')
  await importVersion(bare[0], 'three:1', 'old')
  await withDocker.mustCli(...create, 'three', 'three:1')
  t.strictSame(await saidEverywhere('three'), ['new', 'new', 'new'])
})

/** Runs `agent image push` from a client machine outside the cluster. */
function push(host: string, ...words: readonly string[]): Promise<ProcessResult> {
  const [program = '', ...rest] = agentCommand()
  const line = [...rest, '--host', host, 'image', 'push', ...words]
  return run(program, line, { timeoutMs: 60_000 })
}

await t.test(
  'a push sends only the missing layers and resumes after an interruption',
  async (t) => {
    const file = (path: string, content: Uint8Array | string) => tarOf([{ path, content }])
    // Image builders often repeat the same empty layer.
    const empty = tarOf([])
    // Images over 32 MB are sent in parts.
    const one = file('one', randomBytes(34_000_000))
    const two = file('two', randomBytes(1_000_000))
    const saved = (version: string): Buffer => {
      const layers = [file('zero', '0'), one, empty, two, file('version', version), empty]
      return Buffer.from(savedImage({ layers, names: [`pushed:${version}`] }))
    }
    const count = (text: string, word: string): number => text.split(`: ${word}\n`).length - 1
    const path = join(lab.directory, 'pushed.tar')
    const damaged = saved('1')
    damaged[damaged.lastIndexOf(two.subarray(600, 900))] ^= 1
    writeFileSync(path, damaged)
    const broken = await push(withDocker.url, '--input', path)
    t.equal(broken.code, 1, broken.stderr)
    const parts = ['image', 'ls', '--quiet', '--filter', 'label=skep.push.part']
    t.match(await withDocker.mustCli(...parts), /\w/)

    writeFileSync(path, saved('1'))
    const whole = await push(withDocker.url, '--input', path)
    t.equal(count(whole.stdout, 'Layer already exists'), 2, whole.stdout + whole.stderr)
    t.equal(count(whole.stdout, 'Pushed'), 3, 'the empty layer is listed once')
    t.equal(await withDocker.mustCli(...parts), '', 'no partial images remain')

    // The next version is pushed from the image store of a machine without Docker.
    await mustDocker({ host: bare[0].url, input: saved('2') }, 'load')
    const next = await push(withDocker.url, '--from', bare[0].url, 'pushed:2')
    t.equal(count(next.stdout, 'Layer already exists'), 4, next.stdout + next.stderr)
    const idOn = (agent: typeof withDocker): Promise<string> =>
      agent.mustCli('image', 'inspect', '--format', '{{.Id}}', 'pushed:2')
    t.equal(await idOn(withDocker), await idOn(bare[0]))

    const toWorker = await push(bare[0].url, '--from', withDocker.url, 'pushed:1')
    t.match(toWorker.stderr, /is a worker.*push to a manager \([\d.]+\)/)
    const missing = await push(withDocker.url, '--from', bare[0].url, 'pushed:3')
    t.match(missing.stderr, /No such image: pushed:3/)
  },
)

await t.test('a pushed image under localhost is accepted without a warning', async (t) => {
  await importVersion(bare[0], 'localhost/web:2', 'pushed')
  await push(withDocker.url, '--from', bare[0].url, 'localhost/web:2')
  const words = ['service', 'create', '--detach', '--replicas', '0', '--name', 'local']
  t.match(await withDocker.cli(...words, 'localhost/web:2'), { code: 0, stderr: /^$/ })
  const other = await withDocker.cli(
    'service',
    'update',
    '-d',
    '--image',
    'localhost/web:3',
    'local',
  )
  t.match(other.stderr, /^No such image: localhost\/web:3: .*agent image push/)
  await withDocker.mustCli('service', 'rm', 'local')
})

await t.test('one registry login applies to all nodes, with or without Docker', async (t) => {
  // Each host runs a copy of the registry on its own loopback address, where no TLS certificate is
  // needed.
  const registries = [await startGuardedRegistry(withDocker.host)]
  const [{ name, login } = { name: '', login: '' }] = registries
  const image = `${name}/private/web:1`
  await importVersion(withDocker, image, 'private')
  await mustDocker({ host: withDocker.url, env: { DOCKER_CONFIG: login } }, 'push', image)
  await mustDocker({ host: withDocker.url }, 'rmi', '--force', image)
  registries.push(await startGuardedRegistry(bare[0].host))
  t.teardown(() => Promise.all(registries.map(({ daemon }) => daemon.stop())))
  const dataOf = (agent: typeof withDocker): string => join(agent.host.directory, 'registry/data')
  cpSync(dataOf(withDocker), dataOf(bare[0]), { recursive: true })

  const cluster = withDocker
  const place = ['--constraint', `node.hostname!=${bare[1].host.name}`]
  await cluster.mustCli(...create, 'private', ...place, image)
  const errors = async (): Promise<readonly string[]> => {
    const format = '{{if eq .DesiredState "Shutdown"}}{{.Node}} {{.Error}}{{end}}'
    const text = await cluster.mustCli('service', 'ps', '--no-trunc', '--format', format, 'private')
    return [...new Set(text.split('\n').filter((line) => line !== ''))].sort()
  }
  await waitFor({ what: 'pull errors on both nodes', timeoutMs: 60_000 }, async () => {
    return (await errors()).length === 2
  })
  const cause = `"${name} requires credentials for ${image}, or has no such image: check the name, or run agent login ${name}"`
  t.strictSame(
    await errors(),
    [withDocker, bare[0]].map(({ host }) => `${host.name} ${cause}`),
  )

  const logIn = ['login', '--username', 'bee', '--password-stdin', name]
  const wrong = await cluster.cliWith('wax', ...logIn)
  t.equal(wrong.code, 1)
  t.match(wrong.stderr, `${name} rejected the credentials of bee: check the user name and password`)
  t.notMatch(await cluster.mustCli('login', '--ls'), 'bee')
  t.match(await cluster.cliWith('honey\n', ...logIn), { code: 0, stdout: /^Login Succeeded/ })
  t.match(await cluster.mustCli('login', '--ls'), /127\.0\.0\.1:5000 +bee +/)
  const told = JSON.stringify(await cluster.json({ path: '/skep/logins' }))
  t.notMatch(told, /honey|aG9uZXk/)
  const describe = async (): Promise<string> => (await errors()).join('\n')
  await waitFor({ what: 'running tasks on both nodes', timeoutMs: 90_000, describe }, async () => {
    return (await cluster.mustCli('service', 'ls')).includes('2/2')
  })
  for (const { daemon } of registries) {
    t.match(daemon.log(), /"GET \/v2\/private\/web\/blobs\/\S+ HTTP\/1.1" 200/)
  }

  await cluster.mustCli('service', 'rm', 'private')
  await cluster.mustCli('logout', name)
  t.equal((await cluster.cli('logout', name)).code, 1)
})
