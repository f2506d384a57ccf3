// Runs `make release`, and creates a cluster from its files on machines that have only a bare Debian
// with wget, or only BusyBox. test/build/install.test.ts tests the choices and refusals of the
// install script.

import { cpSync, mkdirSync, readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { emulatorOf } from '../../scripts/build/build.ts'
import { architectures, must } from '../../scripts/build/node-binary.ts'
import { machineParts, machineSkipReason } from '../../scripts/lab/machines.ts'
import { rootDirectory } from '../../scripts/lab/root-directory.ts'
import { run } from '../../scripts/process.ts'
import {
  addBusyboxRoot,
  checkNodes,
  mustShell,
  serveDirectory,
  shell,
} from '../build/install-lab.ts'
import { openLab } from '../support/lab.ts'
import { startMachine } from '../support/machines/machine.ts'
import { scratchDirectory } from '../support/scratch.ts'

const root = join(import.meta.dirname, '../..')
const release = join(root, 'dist/release')
const { version } = JSON.parse(readFileSync(join(root, 'package.json'), 'utf8'))
const names = { x64: 'amd64', arm64: 'arm64' }
const timeoutMs = 20 * 60_000

t.test('make release writes all files, and lists them in SHA256SUMS', async (t) => {
  const made = await run('make', ['release'], { timeoutMs, cwd: root })
  t.equal(made.code, 0, made.stdout + made.stderr)
  const expected = Object.values(names).flatMap((arch) => [
    `skep-${version}-linux-${arch}`,
    `skep-${version}-linux-${arch}.tar.gz`,
    `skep_${version}_${arch}.deb`,
  ])
  expected.push(`skep-${version}-client.mjs`, `skep-${version}.tgz`, 'install.sh')
  expected.push(`skep-${version}.cdx.json`, `skep-${version}-licenses.txt`)
  t.same(readdirSync(release).sort(), [...expected, 'SHA256SUMS'].sort())
  const checked = await run('sha256sum', ['--check', 'SHA256SUMS'], { timeoutMs, cwd: release })
  t.same(checked.stdout.match(/^\S+(?=: OK$)/gm), expected.sort())
})

t.test(
  'the bill of materials lists the packages, Node with its libraries, and glibc',
  async (t) => {
    const bill = JSON.parse(readFileSync(join(release, `skep-${version}.cdx.json`), 'utf8'))
    const { dependencies } = JSON.parse(readFileSync(join(root, 'package.json'), 'utf8'))
    const { node, openssl, libffi, v8 } = process.versions
    const listed = bill.components.map(({ name, version }) => `${name} ${version}`)
    for (const entry of Object.entries({ ...dependencies, node, OpenSSL: openssl, libffi, V8: v8 }))
      t.ok(listed.includes(entry.join(' ')), entry.join(' '))
    t.equal(listed.filter((each) => /^libc6\S* 2\./.test(each)).length, architectures.length)
  },
)

t.test('two clones in different directories give identical files, which a key signs', async (t) => {
  const directory = scratchDirectory(t)
  const key = join(directory, 'key')
  await must('ssh-keygen', ['-q', '-t', 'ed25519', '-N', '', '-f', key])
  const script = `umask $3; git -c safe.directory='*' clone -q "$1" "$2"; make -C "$2" release SIGNING_KEY="$4"`
  const [first = '', second = ''] = ['a', 'another/clone'].map((name) => join(directory, name))
  await must('sh', ['-ec', script, 'sh', root, first, '022', key])
  await must('sh', ['-ec', script, 'sh', root, second, '077', key], {
    ...process.env,
    TZ: 'Asia/Tokyo',
  })
  const built = [first, second].map((clone) => join(clone, 'dist/release'))
  t.equal((await run('diff', ['-r', ...built], { timeoutMs })).stdout, '')
  writeFileSync(`${key}.signers`, `builder ${readFileSync(`${key}.pub`)}`)
  const verify = `cd "$1"; ssh-keygen -Y verify -f "$2" -I builder -n skep-release -s SHA256SUMS.sig <SHA256SUMS`
  t.match(await must('sh', ['-ec', verify, 'sh', built[0], `${key}.signers`]), 'Good')
})

t.test('each format runs on the architecture in its name', async (t) => {
  const printed = `Skep agent version ${version}\n`
  for (const arch of architectures) {
    const directory = scratchDirectory(t)
    const executable = join(release, `skep-${version}-linux-${names[arch]}`)
    const deb = join(release, `skep_${version}_${names[arch]}.deb`)
    const [qemu, , libraries] = (arch === process.arch ? [] : await emulatorOf(arch)) ?? []
    const emulated = qemu === undefined ? [] : [qemu, '-L', libraries ?? '']
    t.equal(await must('env', [...emulated, executable, '--version']), printed)
    t.equal(await must('dpkg-deb', ['--field', deb, 'Architecture']), `${names[arch]}\n`)
    await must('dpkg-deb', ['--extract', deb, directory])
    await must('cmp', [executable, join(directory, 'usr/bin/agent')])
    await must('tar', ['-xzf', `${executable}.tar.gz`, '-C', directory])
    const archived =
      qemu === undefined
        ? ['chroot', directory, '/opt/skep/agent']
        : [qemu, '-L', directory, join(directory, 'opt/skep/agent')]
    t.equal(await must('env', [...archived, '--version']), printed)
  }
  const client = join(release, `skep-${version}-client.mjs`)
  t.equal(await must(process.execPath, ['--', client, '--version']), printed)
})

t.test('the install script creates a cluster of bare machines', async (t) => {
  const bare = await rootDirectory({ release: 'trixie', packages: ['wget'] })
  const lab = await openLab({ hosts: 3, root: bare })
  t.teardown(() => lab.close())
  const [manager, worker, router] = [lab.host(0), lab.host(1), lab.host(2)]
  const url = await serveDirectory(lab, release)
  const install = 'wget -qO- "$1/install.sh" | SKEP_JOIN_TOKEN=$2'

  const cut = join(lab.directory, 'cut')
  mkdirSync(cut)
  const deb = `skep_${version}_${process.arch === 'x64' ? 'amd64' : 'arm64'}.deb`
  for (const name of [deb, 'SHA256SUMS']) cpSync(join(release, name), join(cut, name))
  await must('truncate', ['--size=-1', join(cut, deb)])
  t.match(await shell(manager, `${install} sh -s -- ${cut}`, url), { code: 1, stderr: 'checksum' })
  t.not((await shell(manager, 'dpkg -s skep')).code, 0, 'a truncated package is not installed')

  t.comment(await mustShell(manager, `${install} sh -s -- "$1" init`, url))
  t.match(await mustShell(manager, 'dpkg -s skep'), 'install ok installed')
  const token = await mustShell(manager, 'agent token worker -q')
  const plain = `${install} sh -s -- --format executable "$1" join`
  t.comment(await mustShell(worker, plain, url, token))
  const enter = await addBusyboxRoot(router)
  const joined = await mustShell(router, `${install} ${enter} sh -s -- "$1" join`, url, token)
  t.match(joined, 'as /opt/skep/agent')
  await checkNodes(t, manager, ['n1', 'n2', 'n3'])
  await mustShell(
    manager,
    'agent uninstall --force; apt-get purge --yes skep; test ! -e /usr/bin/agent',
  )
})

const skip = machineSkipReason() ?? false

t.test('the install script creates a cluster on an emulated arm64 machine', { skip }, async (t) => {
  const parts = await machineParts('arm64')
  const lab = await openLab({ hosts: 0 })
  t.teardown(() => lab.close())
  const url = await serveDirectory(lab, release)
  const machine = await startMachine(lab, { number: 1, parts })
  const said = await machine.must(`wget -qO- ${url}/install.sh | sh -s -- ${url} init`, timeoutMs)
  t.match(said, `Installing skep-${version}-linux-arm64 `)
  const format = '{{.Description.Platform.Architecture}} {{.Status.State}}'
  t.equal(await machine.must(`agent node inspect self --format '${format}'`), 'aarch64 ready')
})

t.test('the npm package names the commit of the release', async (t) => {
  const lab = await openLab({ hosts: 1 })
  t.teardown(() => lab.close())
  const host = lab.host(0)
  const npm = ['install', '--global', '--no-audit', '--no-fund', '--prefix', host.directory]
  await must('npm', [...npm, join(release, `skep-${version}.tgz`)])
  const commitOf = (agent: string) => mustShell(host, '"$1" version | grep "Git commit"', agent)
  const commit = await commitOf(join(root, 'dist/agent'))
  t.equal(await commitOf(join(host.directory, 'bin/agent')), commit)
})
