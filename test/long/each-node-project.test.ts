// Runs a project with the usual habits of Compose files on each node. The manager n1 has the only image
// and runs no task. The boxes are behind NAT: n2 uses Docker, and n4 joins late.

import { chownSync, mkdirSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import t from 'tap'
import { Cluster } from '../e2e/support/cluster.ts'
import { agentCommand, startAgent } from '../support/agent.ts'
import { startEngine } from '../support/engine.ts'
import { importImage, shellImage } from '../support/images/images.ts'
import { openLab } from '../support/lab.ts'
import { waitFor } from '../support/wait.ts'

const timeoutMs = 120_000
const lab = await openLab({ hosts: 4 })
t.teardown(() => lab.close())
const agents = await Promise.all(
  lab.hosts.map(async (host, place) => {
    if (place > 0) host.putBehindNat('shop')
    mkdirSync(join(host.directory, 'lib'))
    const { code, stderr } = await host.run([
      'mount',
      '--bind',
      join(host.directory, 'lib'),
      '/var/lib',
    ])
    if (code !== 0) throw new Error(stderr)
    return startAgent(host, {
      hasAddressFlags: false,
      ...(place === 1 && { engine: await startEngine(host) }),
    })
  }),
)
const cluster = new Cluster({ lab, agents, engines: [] })
const project = join(lab.directory, 'shop')

const composeFile = `
x-skep-each-node: [node.role==worker]
x-base: &base {image: "localhost/app:1", stop_signal: SIGKILL, env_file: app.env}
services:
  store:
    <<: *base
    container_name: depot
    restart: always
    command: sh -c 'echo -n shared >/shared/word; exec httpd -f -h /shared'
    volumes: [shared:/shared]
  sidecar:
    <<: *base
    network_mode: service:store
    volumes_from: [store]
    command: httpd -f -p 81 -h /shared
  web:
    <<: *base
    restart: unless-stopped
    command: sh /tools/start
    links: [store:linked]
    ports: [127.0.0.1:8080:80]
    secrets: [key]
    configs: [motd]
    volumes: [/anonymous, ./tools:/tools:ro, ./data:/data, ./seeded:/seeded, ./state.json:/state.json]
  tool:
    <<: *base
    profiles: [tools]
    volumes: [./seeded:/seeded]
volumes: {shared: {}}
secrets: {key: {file: key}}
configs: {motd: {content: motd}}
`
/** Appends the version to each kind of data once, and serves all that the container can see. */
const script = `
files='/anonymous/f /image/f /data/f /seeded/sub/f /state.json'
for file in $files; do grep -qs $VERSION $file || echo -n $VERSION >>$file; done
until names=$(timeout 3 wget -qO- http://depot/word http://linked:81/word); do sleep 1; done
mkdir -p /out
echo $(grep -h . $files /run/secrets/key /motd) $names $(stat -c %u /seeded/sub) | tee /out/index.html
exec httpd -f -h /out
`

function write(files: Readonly<Record<string, string>>): void {
  for (const [name, text] of Object.entries(files)) {
    mkdirSync(dirname(join(project, name)), { recursive: true })
    writeFileSync(join(project, name), text)
  }
}

function cli(line: string) {
  const command = [...agentCommand(), '--host', cluster.agent(0).url, ...line.split(' ')]
  return lab.host(0).run(['env', `--chdir=${project}`, ...command], timeoutMs)
}

async function joinBox(place: number): Promise<void> {
  await cluster.must(place, 'join', await cluster.must(0, 'token', 'worker', '-q'))
}

/** Waits until the data of a box has these versions. */
async function awaitData(place: number, versions: string): Promise<void> {
  const data = ['', '', '', 'seed', 'state'].map((initial) => `${initial}${versions}`).join(' ')
  const describe = async () =>
    (await cli('stack ps --no-trunc shop')).stdout + (await cli('stack logs')).stderr
  await waitFor({ what: `${data} on host ${place}`, timeoutMs, describe }, async () => {
    const { stdout } = await lab
      .host(place)
      .run(['curl', '-sm3', '--noproxy', '*', '127.0.0.1:8080'])
    if (stdout.trim() === `${data} key motd sharedshared 1000`) return true
    throw new Error(`the response is "${stdout}"`)
  })
}

await t.test('every kind of data survives an update on each box', async (t) => {
  await cluster.must(0, 'init', '--acme', 'off')
  const image = shellImage('localhost/app')
  await importImage(cluster.agent(0), { ...image, volumes: ['/image'] })
  for (const place of [1, 2]) await joinBox(place)
  write({
    'compose.yaml': composeFile,
    'tools/start': script,
    'app.env': 'VERSION=1',
    key: 'key',
    'seeded/sub/f': 'seed',
    'state.json': 'state',
  })
  chownSync(join(project, 'seeded/sub'), 1000, 1000)
  t.has(await cli('stack deploy --detach=false'), { code: 0 })
  for (const place of [1, 2]) await awaitData(place, '1')
  t.notMatch((await cli('stack diff')).stdout, /^[-+~] /m)
  write({ 'app.env': 'VERSION=2' })
  t.has(await cli('stack deploy --detach=false'), { code: 0 })
  for (const place of [1, 2]) await awaitData(place, '12')
})

await t.test('a new box gets the image and the files without a deployment', async (t) => {
  await joinBox(3)
  await awaitData(3, '2')
  t.has(await cli('status'), { code: 0 })
})

await t.test('a one-off command runs on the box that the user names', async (t) => {
  t.match(await cli('service run shop_web true'), { code: 1, stderr: '--slot NODE' })
  t.match(await cli('service run --slot n2 shop_web cat /anonymous/f /image/f'), {
    stdout: /^1212\s*$/,
  })
  t.match(await cli('stack run --slot n4 tool cat /seeded/sub/f'), { stdout: 'seed2' })
})

await t.test('daily commands keep the data, and do not wait for an absent box', async (t) => {
  lab.host(3).cut()
  await cluster.awaitNodes((lines) => lines.some(({ status }) => status === 'Down'))
  t.match(await cli('stack logs'), { stdout: 'seed12' })
  for (const line of [
    'restart web',
    'stop',
    'start --detach=false',
    'ps shop',
    'rm --detach=false shop',
    'deploy --detach=false',
  ])
    t.has(await cli(`stack ${line}`), { code: 0 }, line)
  for (const place of [1, 2]) await awaitData(place, '12')
  write({ 'compose.override.yaml': 'x-skep-each-node: false' })
  t.match(await cli('stack deploy'), { code: 1, stderr: 'cannot be removed' })
})
