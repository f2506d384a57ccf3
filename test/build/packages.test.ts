// Installs the agent as users do: with apt, and with npm from a tarball and from a
// git URL. Each installation must be able to run a service without using this checkout or Docker.
// On other systems, npm must install a client that the user's own Node.js runs.

import { existsSync, mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import t from 'tap'
import { freshAgent } from '../../scripts/build/fresh-agent.ts'
import { engineRoot } from '../../scripts/lab/engines.ts'
import { oldestNode } from '../../scripts/lab/oldest-node.ts'
import { run } from '../../scripts/process.ts'
import { type Host, type Lab, openLab } from '../support/lab.ts'
import { scratchDirectory } from '../support/scratch.ts'
import { selectVariants } from '../support/variants.ts'
import { waitFor } from '../support/wait.ts'

const root = join(import.meta.dirname, '../..')
const timeoutMs = 10 * 60_000
const skip = process.getuid?.() === 0 ? false : 'needs root to create lab hosts'

let lab: Lab
t.before(async () => {
  if (skip === false) lab = await openLab({ hosts: 3, root: await engineRoot('trixie') })
})
t.teardown(() => lab?.close())

async function must(
  words: readonly string[],
  on: Pick<Host, 'run'> = { run: runHere },
): Promise<string> {
  const ended = await on.run(words, timeoutMs)
  if (ended.code === 0) return ended.stdout.trim()
  throw new Error(`${words.join(' ')} exited with ${ended.code}:\n${ended.stderr || ended.stdout}`)
}

function runHere([program = '', ...args]: readonly string[]): ReturnType<typeof run> {
  const env = { ...process.env, GIT_CONFIG_GLOBAL: gitConfig }
  return run(program, args, { timeoutMs, cwd: '/', env })
}

/**
 * git reads a repository that another user owns, as may be the case here, only if this
 * configuration allows it.
 */
let gitConfig = '/dev/null'

/** Returns the files of the manual that are missing from a package's directory. */
function missingPages(directory: string): readonly string[] {
  const pages = ['CHANGELOG.md', ...readdirSync(join(root, 'docs')).map((name) => `docs/${name}`)]
  return pages.filter((page) => !existsSync(join(directory, page)))
}

/** Creates a cluster with the given executable, and waits until a service responds on port 8080. */
async function serve(host: Host, agent: string): Promise<void> {
  const agentMust = (...words: readonly string[]) => must([agent, ...words], host)
  const files = join(host.directory, 'files')
  mkdirSync(join(files, 'www'), { recursive: true })
  // The root of these hosts is an overlay file system, which cannot hold the overlays of
  // containers.
  mkdirSync(join(host.directory, 'state'))
  await must(['mkdir', '-p', '/var/lib/skep'], host)
  await must(['mount', '--bind', join(host.directory, 'state'), '/var/lib/skep'], host)
  await must(['cp', '/bin/busybox', files])
  await must([
    'sh',
    '-c',
    `echo here > ${files}/www/index.html; tar -C ${files} -cf ${files}.tar .`,
  ])
  await agentMust('init', '--no-service', '--runtime', 'embedded')
  await agentMust('image', 'import', `${files}.tar`, 'web:1')
  const page = ['/busybox', 'httpd', '-f', '-p', '8080', '-h', '/www']
  await agentMust(
    ...['service', 'create', '--detach', '--name', 'web'],
    ...['-p', '8080:8080'],
    'web:1',
    ...page,
  )
  await waitFor({ what: `the page of ${agent}`, timeoutMs: 60_000 }, async () => {
    return (await host.run(['curl', '-sf', `http://${host.address}:8080/`])).stdout === 'here\n'
  })
}

t.test('apt installs the package, and removes it', { skip }, async (t) => {
  const host = lab.host(0)
  await freshAgent()
  await must([process.execPath, join(root, 'scripts/build/deb.ts')])
  const name = readdirSync(join(root, 'dist')).find((each) => each.endsWith('_amd64.deb')) ?? ''
  const deb = join(host.directory, name)
  await must(['cp', join(root, 'dist', name), deb])
  const install = ['apt-get', 'install', '--yes', '--reinstall', deb]
  await must(install, host)
  await serve(host, '/usr/bin/agent')
  const findPage = ['pgrep', '-f', '^/busybox httpd']
  const page = await must(findPage, host)
  await must(install, host)
  t.equal(await must(findPage, host), page, 'containers keep running during a reinstallation')
  // This script stands for an executable that `agent upgrade` has installed.
  const upgrade = `cd /usr/bin; ln agent agent.old; ln agent agent.new; rm agent
    printf '#!/bin/sh\\necho Skep agent version 99.0.0\\n' >agent; chmod +x agent`
  await must(['sh', '-ec', upgrade], host)
  const refused = await host.run(install, timeoutMs)
  t.not(refused.code, 0, 'the package does not overwrite a newer executable')
  t.match(refused.stdout + refused.stderr, 'has been upgraded to version 99.0.0')
  await must(['rm', '/usr/bin/agent'], host)
  await must(install, host)
  const about = ['skep.service', 'man1/agent-service-create.1.gz', 'completions/agent', 'copyright']
  const files = await must(['dpkg', '-L', 'skep'], host)
  for (const file of about) t.match(files, file)
  const exemption = '/etc/needrestart/conf.d/skep.conf'
  const conffiles = await must(['dpkg-query', '--show', `--showformat=\${Conffiles}`, 'skep'], host)
  t.match(conffiles, exemption, 'the package exempts the agent from needrestart')
  const documents = '/usr/share/doc/skep'
  t.same(missingPages(host.pathOf(documents)), [], 'the package contains the manual')
  t.match(
    await must(['/usr/bin/agent', '--help'], host),
    `docs/getting-started.md, in ${documents} `,
  )
  const copyright = await must(['cat', '/usr/share/doc/skep/copyright'], host)
  t.ok(
    copyright === (await must(['/usr/bin/agent', 'licenses'], host)),
    'the copyright file contains all licences',
  )
  await must(['/usr/bin/agent', 'volume', 'create', 'kept'], host)
  // These are the files that `agent init --listen-addr ...` creates on a machine with systemd.
  const units = '/etc/systemd/system'
  const enable = `mkdir -p ${units}/multi-user.target.wants; cd ${units}
    sed 's/ daemon$/& --listen-addr :2378/' /usr/lib/systemd/system/skep.service >skep.service
    ln -s ${units}/skep.service multi-user.target.wants`
  await must(['sh', '-ec', enable], host)
  const findUnits = ['find', units, '-name', 'skep*']
  t.match(await must(['sh', '-c', 'apt-get remove --yes skep 2>&1'], host), 'Purging the package')
  t.not((await host.run(findPage)).code, 0, 'removing the package stops the containers')
  t.equal(await must(['find', '/usr/bin', '-name', 'agent*'], host), '', 'no executable is left')
  t.equal(
    (await host.run(['test', '-e', '/var/lib/skep/node.state'])).code,
    0,
    'removing the package keeps the state',
  )
  t.match(await must(findUnits, host), 'multi-user.target.wants', 'the unit stays enabled')
  await must(['apt-get', 'purge', '--yes', 'skep'], host)
  t.equal(await must(findUnits, host), '', 'a purge removes the unit and its link')
  t.equal((await host.run(['test', '-e', exemption])).code, 1, 'a purge removes the exemption')
  const left = await must(['find', '/var/lib/skep', '-maxdepth', '3'], host)
  t.match(left, /\/runtime\/volumes\/kept$/m, 'volumes stay after a purge')
  t.notMatch(left, /node\.state|images/, 'a purge removes the state and the images')
})

t.test('npm installs the agent', { skip }, async (t) => {
  const host = lab.host(1)
  gitConfig = join(host.directory, 'gitconfig')
  writeFileSync(gitConfig, '[safe]\n  directory = *\n')
  const npm = ['npm', '--no-audit', '--no-fund', '--loglevel=error']
  const packed = await must([...npm, 'pack', root, '--pack-destination', host.directory])
  const sources = [join(host.directory, packed.split('\n').at(-1) ?? ''), `git+file://${root}`]
  const { version } = JSON.parse(readFileSync(join(root, 'package.json'), 'utf8'))
  for (const [index, source] of selectVariants(sources, sources.slice(0, 1)).entries()) {
    const machine = lab.host(1 + index)
    const prefix = join(machine.directory, 'npm')
    mkdirSync(prefix)
    await must([...npm, 'install', '--global', '--prefix', prefix, source])
    const agent = join(prefix, 'bin/agent')
    t.equal(await must([agent, '--version'], machine), `Skep agent version ${version}`)
    await serve(machine, agent)
    // The traffic process loads the code for passwords after it has dropped its privileges.
    const users = join(machine.directory, 'users')
    writeFileSync(users, 'ann:$2y$05$Tba2L/caxkAHLbzQy/9ET.TGsO63Il/aC4F13Kgb8L4eWIzwB5BFu\n')
    await must([agent, 'secret', 'create', 'users', users], machine)
    const labels = ['skep.host=web.lan:8080', 'skep.host.https=off', 'skep.host.auth=secret:users']
    const added = labels.flatMap((label) => ['--label-add', label])
    await must([agent, 'service', 'update', '--detach', ...added, 'web'], machine)
    const curl = [
      'curl',
      '-sSf',
      '-H',
      'Host: web.lan',
      '-u',
      'ann:open sesame',
      `http://${machine.address}/`,
    ]
    await waitFor({ what: 'the protected page', timeoutMs: 60_000 }, () => must(curl, machine))
    const status = await must(['sh', '-c', 'cat /proc/$(pgrep -x skep-traffic)/status'], machine)
    t.match(status, /^CapPrm:\t0+2400$/m, 'the traffic process cannot read the files of root')
  }
})

t.test('npm installs the client on other systems', async (t) => {
  const directory = scratchDirectory(t)
  await freshAgent()
  const npm = ['npm', '--no-audit', '--no-fund', '--loglevel=error']
  const packed = await must([...npm, 'pack', root, '--pack-destination', directory])
  const archive = join(directory, packed.split('\n').at(-1) ?? '')
  await must([...npm, 'install', '--global', '--prefix', directory, '--os=darwin', archive])
  const installed = join(directory, 'lib/node_modules/skep')
  t.notMatch(readdirSync(join(installed, 'node_modules')).join(), 'node-linux')
  t.same(readdirSync(join(installed, 'dist')), ['agent-client.mjs'], 'the executable is left out')
  t.same(missingPages(installed), [], 'the package contains the manual')
  const manifest = JSON.parse(readFileSync(join(installed, 'package.json'), 'utf8'))
  t.equal(manifest.scripts, undefined, 'no script needs a shell or the development tools')
  const launcher = readFileSync(join(installed, manifest.bin['agent-client']), 'utf8')
  t.match(launcher, /^#!\/usr\/bin\/env -S node --\n/, "npm's shims on Windows run node")

  writeFileSync(join(directory, 'bin/uname'), '#!/bin/sh\necho Darwin arm64\n', { mode: 0o755 })
  writeFileSync(join(directory, 'compose.yaml'), 'services: {web: {image: "web:$TAG"}}')
  writeFileSync(join(directory, 'first'), 'TAG=1')
  writeFileSync(join(directory, 'second'), 'TAG=2')
  const env = { PATH: `${directory}/bin:${dirname(await oldestNode())}:/usr/bin:/bin` }
  const client = (name: string, line: string) =>
    run(join(directory, 'bin', name), line.split(' '), { timeoutMs, cwd: directory, env })
  const config = 'stack config --env-file first --env-file second'
  t.match(await client('agent', config), { code: 0, stdout: 'image: web:2' })
  t.match(await client('agent-client', 'licenses'), { code: 0, stdout: 'yaml 2.', stderr: /^$/ })
  const bundle = join(installed, 'dist/agent-client.mjs')
  const sources =
    readFileSync(bundle, 'utf8').match(/(?<=^\/\/ )(agent|core|net)\/\S+\.ts$/gm) ?? []
  t.ok(sources.includes('agent/local/image-archives.ts'))
  // A package from a Git URL has only the sources.
  rmSync(bundle)
  const imports = ['agent/npm/strip-types.mjs', ...sources].map(
    (path) => `await import('./${path}')`,
  )
  const load = ['--input-type=module', '--no-warnings', '--eval', imports.join('\n')]
  const loaded = await run(await oldestNode(), load, { timeoutMs, cwd: installed })
  t.match(loaded, { code: 0, stderr: /^$/ }, 'every source file of the client loads')
  t.match(await client('agent-client', config), { code: 0, stdout: 'image: web:2' })
  t.match(await client('agent', 'init'), { code: 1, stderr: /^"agent init" .* the Skep client/ })
})
