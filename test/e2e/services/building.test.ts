// Builds a project with Docker and with Buildah, and deploys it on both runtimes:
//
//   n1   a cluster on the built-in runtime
//   n2   a cluster on Docker, whose engine is also the builder for both clusters

import { execFileSync } from 'node:child_process'
import { mkdirSync, readdirSync, readFileSync, symlinkSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { type Agent, agentCommand, startAgent } from '../../support/agent.ts'
import { mustDocker } from '../../support/docker-cli.ts'
import { startEngine } from '../../support/engine.ts'
import { imageArchive, importImage, shellImage, webImage } from '../../support/images/images.ts'
import { startRegistry } from '../../support/images/registry.ts'
import { openLab } from '../../support/lab.ts'
import { releasedCommand, releasedSkipReason, selectReleases } from '../../support/released.ts'
import { selectVariants } from '../../support/variants.ts'
import { waitFor } from '../../support/wait.ts'

const lab = await openLab({ hosts: 2 })
t.teardown(() => lab.close())
const client = lab.host(1)
const engine = await startEngine(client)
const [bare, docker] = await Promise.all([startAgent(lab.host(0)), startAgent(client, { engine })])
await Promise.all([bare, docker].map((agent) => agent.mustCli('swarm', 'init')))

const pathOf = (name: string): string => join(lab.directory, name)
const write = (name: string, content: string | Uint8Array): void =>
  writeFileSync(pathOf(`shop/${name}`), content)
for (const name of ['shop/my app', 'bin', 'tmp']) mkdirSync(pathOf(name), { recursive: true })
write('my app/root.tar', imageArchive(webImage('0')))
const dockerfile = `FROM scratch
ADD root.tar /
ARG WORD
RUN echo "$WORD" > /word
COPY version /version
HEALTHCHECK --interval=1s CMD ["true"]
CMD ["/start.sh"]
`
write('my app/Dockerfile', dockerfile)
const build = `{context: my app, network: host, args: {WORD: "it's $$(true); *"}}`
write('compose.yaml', `services: {web: {build: ${build}}}`)
const edit = (version: string): void => write('my app/version', version)

symlinkSync(execFileSync('which', ['buildah'], { encoding: 'utf8' }).trim(), pathOf('bin/buildah'))
writeFileSync(
  pathOf('storage.conf'),
  `[storage]\ndriver = "vfs"\ngraphroot = "${pathOf('layers')}"\nrunroot = "${pathOf('run')}"\n`,
)
const builders = {
  docker: [`DOCKER_HOST=${engine.url}`, `DOCKER_CONFIG=${pathOf('docker')}`],
  buildah: [
    ...[`PATH=${pathOf('bin')}`, `CONTAINERS_STORAGE_CONF=${pathOf('storage.conf')}`],
    'BUILDAH_ISOLATION=chroot',
  ],
  none: [`PATH=${pathOf('tmp')}`],
}

/** Runs `agent stack` in the project's directory. Without an agent, the host does not exist. */
function stack(agent: Agent | undefined, builder: keyof typeof builders, line: string) {
  const env = [...builders[builder], `TMPDIR=${pathOf('tmp')}`]
  const host = ['--host', agent?.url ?? `unix://${pathOf('absent.sock')}`]
  const command = [...agentCommand(), ...host, 'stack', ...line.split(' ')]
  return client.run(['env', '-C', pathOf('shop'), ...env, ...command], 120_000)
}

function awaitVersion(agent: Agent, service: string, want: string): Promise<unknown> {
  const describe = () => agent.mustCli('service', 'ps', '--no-trunc', service)
  return waitFor({ what: `version ${want}`, timeoutMs: 60_000, describe }, async () => {
    const { stdout } = await agent.cli('exec', `${service}.1`, 'cat', '/version')
    return stdout.trim() === want
  })
}

function inspect(agent: Agent, service: string, field: string): Promise<string> {
  return agent.mustCli('service', 'inspect', '--format', `{{.${field}}}`, service)
}

const pairs = [
  ['docker', 'the built-in runtime'],
  ['buildah', 'Docker'],
  ['docker', 'Docker'],
  ['buildah', 'the built-in runtime'],
] as const
for (const [builder, runtime] of selectVariants(pairs, pairs.slice(0, 2))) {
  const agent = runtime === 'Docker' ? docker : bare
  t.test(`${builder} builds for ${runtime}, and a rollback restores the code`, async (t) => {
    const service = `${builder}_web`
    const deploy = (flags = '') => stack(agent, builder, `deploy -p ${builder}${flags}`)
    edit('1')
    t.match(await deploy(), { code: 0, stderr: `with ${builder}\n` })
    await awaitVersion(agent, service, '1')
    t.equal(await agent.mustCli('exec', `${service}.1`, 'cat', '/word'), "it's $(true); *")
    const image = await inspect(agent, service, 'Spec.TaskTemplate.ContainerSpec.Image')
    t.match(image, new RegExp(`^localhost/${builder}-web:[a-f0-9]{12}$`))
    t.match(await agent.mustCli('image', 'inspect', image), 'Healthcheck')
    t.match(await deploy(' --build'), { stdout: 'Unchanged services' })
    edit('2')
    t.match(await stack(agent, builder, `build -q -p ${builder}`), { code: 0 })
    t.match(await stack(agent, 'none', `deploy -p ${builder}`), { code: 0 })
    await awaitVersion(agent, service, '2')
    t.match(await stack(agent, 'none', `rollback -d ${builder}`), { code: 0 })
    await awaitVersion(agent, service, '1')
    t.match(await deploy(), { stdout: 'Unchanged services' }, 'the rollback lasts')
  })
}

t.test('a failed build changes no service, and leaves no temporary file', async (t) => {
  const before = await inspect(bare, 'docker_web', 'Version.Index')
  write('my app/Dockerfile', `${dockerfile}COPY absent /\n`)
  t.teardown(() => write('my app/Dockerfile', dockerfile))
  t.match(await stack(bare, 'docker', 'deploy -p docker --build'), {
    code: 1,
    stderr: /absent.*the build of web failed/s,
  })
  t.equal(await inspect(bare, 'docker_web', 'Version.Index'), before)
  t.strictSame(
    readdirSync(pathOf('tmp')).filter((name) => name.startsWith('skep-')),
    [],
  )
})

t.test('a deploy key cannot build, but deploys what an administrator has built', async (t) => {
  const created = await docker.mustCli('key', 'create', 'ci', '--role', 'deploy', '--stack', 'ci')
  const key = `AGENT_KEY=${/SKEPKEY-\S+/.exec(created)?.[0]}`
  const deploy = () =>
    client.run(['env', '-C', pathOf('shop'), key, ...agentCommand(), 'stack', 'deploy', 'ci'])
  t.match(await deploy(), { code: 1, stderr: 'only an access key with the role admin' })
  await stack(docker, 'docker', 'build -p ci')
  t.match(await deploy(), { code: 0, stdout: 'Creating service ci_web' })
})

t.test('an archive brings a project to a site without a registry', async (t) => {
  const registry = await startRegistry(client)
  const remote = '127.0.0.1:5000/db:1'
  await importImage(engine, webImage('1', '127.0.0.1:5000/db'))
  const pushed = await mustDocker({ host: engine.url }, 'push', remote)
  await mustDocker({ host: engine.url }, 'rmi', remote)
  const digest = /sha256:\w+/.exec(pushed)?.[0]
  const services = `web: {build: ${build}}, db: {image: "${remote}"}, old: {image: "${remote}@${digest}"}`
  write('site.yaml', `name: site\nservices: {${services}}`)
  write('more.yaml', 'services: {cache: {image: valkey}}')
  edit('3')
  t.match(await stack(undefined, 'docker', 'save -f site.yaml -o ../all.tar'), { code: 0 })
  await registry.stop()
  const whole = readFileSync(pathOf('all.tar'))
  writeFileSync(pathOf('half.tar'), whole.subarray(0, whole.length / 2 + 1))
  const deploy = (agent: Agent, flags: string) =>
    stack(agent, 'none', `deploy -f site.yaml ${flags}`)
  const images = await bare.mustCli('image', 'ls', '-q')
  t.match(await deploy(bare, '--images ../half.tar'), { code: 1, stderr: 'truncated' })
  t.match(await deploy(bare, '-f more.yaml --images ../all.tar'), {
    code: 1,
    stderr: 'lacks the image valkey',
  })
  t.notMatch(await bare.mustCli('stack', 'ls'), 'site')
  t.equal(await bare.mustCli('image', 'ls', '-q'), images)
  for (const agent of [bare, docker]) {
    const deployed = await deploy(agent, '--images ../all.tar')
    t.equal(deployed.code, 0)
    t.notMatch(deployed.stderr, '127.0.0.1:5000', 'no lookup has failed')
    await awaitVersion(agent, 'site_web', '3')
    await awaitVersion(agent, 'site_old', '1')
  }
  t.match(await deploy(bare, '--wait --wait-timeout 60'), {
    code: 0,
    stdout: /Unchanged services: site_\w+, site_\w+, site_\w+\n.*converged/s,
  })
})

t.test('an archive for another platform is refused', async (t) => {
  write(
    'arm.yaml',
    'services: {web: {build: {dockerfile_inline: "FROM scratch\\nCOPY arm.yaml /"}}}',
  )
  const other = process.arch === 'x64' ? 'linux/arm64' : 'linux/amd64'
  const line = `save -f arm.yaml --platform ${other} -o ../arm.tar`
  t.match(await stack(undefined, 'buildah', line), { code: 0 })
  t.match(await stack(bare, 'none', 'deploy -f arm.yaml --images ../arm.tar'), {
    code: 1,
    stderr: 'agent stack save --platform',
  })
})

for (const release of selectReleases('2ebe45ec')) {
  const skip = (await releasedSkipReason(release)) ?? false
  t.test("a release's stack with an image that was built by hand is kept", { skip }, async (t) => {
    await importImage(bare, shellImage('localhost/hand-web', 'latest'))
    const released = await releasedCommand(pathOf('released'), release)
    const words = [...released, '--host', bare.url, 'stack', 'deploy', 'hand']
    t.match(await client.run(['env', '-C', pathOf('shop'), ...words], 120_000), { code: 0 })
    t.match(await stack(bare, 'none', 'deploy hand'), { code: 0, stdout: 'Unchanged services' })
  })
}

t.test("the built-in runtime accepts the parent cgroup of buildx's container", async (t) => {
  const words = ['create', '--cgroup-parent', '/docker/buildx', 'localhost/buildx:1']
  await importImage(bare, shellImage('localhost/buildx', '1'))
  t.match(await mustDocker({ host: bare.url }, ...words), /^[a-f0-9]{64}$/)
})
