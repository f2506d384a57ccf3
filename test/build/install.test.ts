// Runs the install script against a web server in the lab. Most tests use a release of small
// stand-ins, which print their file name. test/long/release.test.ts installs a complete release on a
// bare Debian.

import { execFileSync } from 'node:child_process'
import { cpSync, mkdirSync, readFileSync, realpathSync, symlinkSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { freshAgent } from '../../scripts/build/fresh-agent.ts'
import { signChecksums, writeChecksums } from '../../scripts/build/release.ts'
import { composeRoot } from '../../scripts/lab/engines.ts'
import { type Host, type Lab, openLab } from '../support/lab.ts'
import { waitFor } from '../support/wait.ts'
import {
  addBusyboxRoot,
  checkNodes,
  installScript,
  mustShell,
  serveDirectory,
  shell,
} from './install-lab.ts'

const skip = process.getuid?.() === 0 ? false : 'needs root to create lab hosts'
const arch = process.arch === 'x64' ? 'amd64' : 'arm64'
const files = {
  deb: `skep_9.0.0_${arch}.deb`,
  executable: `skep-9.0.0-linux-${arch}`,
  archive: `skep-9.0.0-linux-${arch}.tar.gz`,
}

/** Writes the stand-ins into the directory `$1`. */
const standIns = `cd "$1"; work=$(mktemp -d); mkdir -p $work/opt/skep $work/deb/DEBIAN $work/deb/usr/bin
  program() {
    printf '#!/bin/sh\\ncase $1 in --version) echo Skep agent version 9.0.0 ;; *) echo %s "$@" $SKEP_JOIN_TOKEN ;; esac\\n' $1 >$2
    chmod +x $2
  }
  for arch in amd64 arm64; do
    name=skep-9.0.0-linux-$arch deb=skep_9.0.0_$arch.deb
    program $name $name
    program $name.tar.gz $work/opt/skep/agent
    tar -czf $name.tar.gz -C $work opt/skep
    program $deb $work/deb/usr/bin/agent
    printf 'Package: skep\\nVersion: 9.0.0\\nArchitecture: %s\\nMaintainer: Skep\\nDescription: stand-in\\n' $arch >$work/deb/DEBIAN/control
    dpkg-deb --build $work/deb $deb
  done
  rm -r $work`

/** Lists what the script may create, including its temporary directories. */
const listInstalled =
  'find /usr/bin /usr/local/bin /opt /var/tmp -maxdepth 1 -name agent -o -name skep -o -name ".skep*"'

let lab: Lab
let host: Host
let served: string
let url: string

t.before(async () => {
  if (skip !== false) return
  lab = await openLab({ hosts: 3, root: await composeRoot() })
  host = lab.host(2)
  served = join(lab.directory, 'www')
  mkdirSync(join(served, 'good'), { recursive: true })
  await mustShell(host, standIns, join(served, 'good'))
  writeChecksums(join(served, 'good'))
  url = await serveDirectory(lab, served)
})
t.afterEach(async () => {
  if (skip !== false) return
  await mustShell(host, 'dpkg --purge skep; rm -rf /opt/skep /usr/local/bin/agent /run/skep')
})
t.teardown(() => lab?.close())

/** Pipes the script into a shell. `prefix` can set variables or enter another root directory. */
function install(words: string, prefix = ''): ReturnType<typeof shell> {
  return shell(host, `cat "$1" | ${prefix} sh -s -- ${words}`, installScript)
}

/** Copies the good release, changes one file of the copy, and returns the copy's URL. */
function spoil(name: string, file: string, change: (bytes: Buffer) => Uint8Array | string): string {
  const path = join(served, name, file)
  cpSync(join(served, 'good'), join(served, name), { recursive: true })
  writeFileSync(path, change(readFileSync(path)))
  return `${url}/${name}`
}

t.test('Debian gets the package', { skip }, async (t) => {
  t.match(await install(`${url}/good/ init --x`), { code: 0, stdout: `${files.deb} init --x\n` })
  t.equal(await mustShell(host, listInstalled), '/usr/bin/agent')
})

t.test('with --key, only a release that this key has signed is installed', { skip }, async (t) => {
  const [own = '', other = ''] = ['own', 'other'].map((name) => join(lab.directory, name))
  for (const key of [own, other])
    execFileSync('ssh-keygen', ['-q', '-t', 'ed25519', '-N', '', '-f', key])
  const signed = spoil('signed', 'SHA256SUMS', (bytes) => bytes)
  signChecksums(join(served, 'signed'), own)
  const altered = spoil('altered', files.deb, () => 'another file')
  writeChecksums(join(served, 'altered'))
  cpSync(join(served, 'signed/SHA256SUMS.sig'), join(served, 'altered/SHA256SUMS.sig'))
  // The lab's Debian has no SSH client, so the test uses this machine's program and libraries.
  const bin = join(lab.directory, 'keygen')
  const copy = `mkdir -p "$1"; p=$(command -v ssh-keygen); cp $p $(ldd $p | grep -o '/\\S*') "$1"`
  execFileSync('sh', ['-ec', copy, 'sh', `${bin}/lib`])
  const start = `#!/bin/sh\nL=${bin}/lib; exec $L/ld-linux* --library-path $L $L/ssh-keygen "$@"\n`
  writeFileSync(`${bin}/ssh-keygen`, start, { mode: 0o755 })
  const prefix = `PATH=$PATH:${bin}`
  for (const [words, code, stderr] of [
    [`--key ${other}.pub ${signed}`, 1, 'is not signed with the given key'],
    [`--key ${own}.pub ${altered}`, 1, 'is not signed with the given key'],
    [`--key ${own}.pub ${url}/good`, 1, 'SHA256SUMS.sig'],
    [`--key '' ${signed}`, 2, '--key needs a public SSH key'],
    [`--key ${own} ${signed}`, 2, '--key needs a public SSH key'],
  ] as const) {
    t.match(await install(words, prefix), { code, stderr }, words)
    t.equal(await mustShell(host, listInstalled), '')
  }
  const words = `--format executable --key "$(cat ${own}.pub)" ${signed} init`
  t.match(await install(words, prefix), { code: 0, stdout: `${files.executable} init\n` })
})

t.test('a machine with glibc but without apt gets the executable', { skip }, async (t) => {
  await mustShell(host, 'mv /usr/bin/apt-get /root')
  t.teardown(() => mustShell(host, 'mv /root/apt-get /usr/bin'))
  t.match(await install(`${served}/good init`), { code: 0, stdout: `${files.executable} init\n` })
  t.equal(await mustShell(host, listInstalled), '/usr/local/bin/agent')
})

t.test(
  'the script adds a link only if sudo does not search /usr/local/bin',
  { skip },
  async (t) => {
    // test/long/rhel-habits.test.ts uses the real sudo.
    const directory = join(host.directory, 'sudo')
    mkdirSync(directory)
    t.teardown(() => mustShell(host, 'rm -f /usr/bin/agent'))
    const installWith = async (searched: string): Promise<string> => {
      const script = `#!/bin/sh\necho "Value to override user's \\$PATH with: ${searched}"\n`
      writeFileSync(join(directory, 'sudo'), script, { mode: 0o755 })
      t.match(await install(`--format executable ${url}/good`, `PATH=${directory}:$PATH`), {
        code: 0,
      })
      return mustShell(host, 'readlink /usr/bin/agent || true')
    }
    t.equal(await installWith('/usr/local/bin:/usr/bin'), '')
    t.equal(await installWith('/sbin:/bin:/usr/sbin:/usr/bin'), '/usr/local/bin/agent')
    await mustShell(host, 'rm /usr/local/bin/agent')
    await installWith('/usr/bin')
    t.equal(await mustShell(host, '/usr/bin/agent'), files.executable, 'a dangling link is reused')
  },
)

t.test('a machine with only BusyBox gets the archive', { skip }, async (t) => {
  const enter = await addBusyboxRoot(host)
  t.match(await install(`${url}/good init`, enter), { code: 0, stdout: `${files.archive} init\n` })
  t.equal(await mustShell(host, `${enter} /usr/local/bin/agent`), files.archive)
})

t.test('no download leaves HTTPS, and no message shows a password', { skip }, async (t) => {
  const secure = 'https://10.99.0.1:8443'
  const targets = {
    http: `${url}/good`,
    upper: `${url.toUpperCase()}/good`,
    twice: '/http',
    bare: '10.99.0.1:8000/good',
    https: `${secure}/path`,
    path: '/good',
  }
  // BusyBox's TLS needs RSA with SHA-1.
  const weak = { ciphers: 'DEFAULT@SECLEVEL=0', sigalgs: 'RSA-PSS+SHA256:RSA+SHA1' }
  const pem = await mustShell(host, 'openssl req -x509 -newkey rsa -nodes -subj /CN=a -keyout -')
  const server = `https.createServer(${JSON.stringify({ key: pem, cert: pem, ...weak })}, ({ url }, response) => {
    const [, first, file] = url.split('/'), target = ${JSON.stringify(targets)}[first]
    if (target) response.writeHead(302, { Location: target + '/' + file }).end()
    else fs.readFile('${served}' + url, (error, bytes) => response.writeHead(error ? 404 : 200).end(bytes))
  }).listen(8443)`
  lab.startOnSwitch('https', [process.execPath, '--eval', server])
  await waitFor({ what: 'the HTTPS server', timeoutMs: 30_000 }, async () => {
    return (await lab.runOnSwitch(['curl', '-sk', '--noproxy', '*', secure])).code === 0
  })
  for (const program of ['busybox', 'wget', 'curl']) {
    const root = join(host.directory, `only-${program}`)
    const enter = `${await addBusyboxRoot(host, `only-${program}`)} env -i HOME=/ PATH=/usr/bin:/bin`
    // BusyBox's own shell would prefer its wget to the one in PATH.
    const paths = ['/usr/bin/dash', ...(program === 'busybox' ? [] : [`/usr/bin/${program}`])]
    for (const path of [
      ...paths,
      ...(String(execFileSync('ldd', paths)).match(/\/\S+(?= \()/g) ?? []),
    ])
      cpSync(realpathSync(path), join(root, path))
    writeFileSync(join(root, '.wgetrc'), 'check_certificate = off\n')
    writeFileSync(join(root, '.curlrc'), 'insecure\n')
    const check = async (path: string, expected: object, password = 'hunter2'): Promise<void> => {
      const source = `${secure.replace('//', `//ada:${password}@`)}/${path}`
      const result = await shell(host, `${enter} dash -s -- "$2" <"$1"`, installScript, source)
      t.match(result, expected, `${program} ${source}`)
      t.notMatch(result.stdout + result.stderr, /hunter/)
    }
    const stderr = program === 'curl' ? /Protocol "http"/i : /redirects away from HTTPS/
    for (const path of ['http', 'upper', 'twice']) await check(path, { code: 1, stderr })
    await check('bare', { code: 1 })
    await check('nothing', { code: 1, stderr: /404.*Cannot copy https:..\*\*\*@10/s })
    for (const password of ['hunter/2', 'hunter[2']) await check('nothing', { code: 1 }, password)
    const warning = program === 'busybox' ? /validation not implemented/ : /^$/
    await check('https', { code: 0, stdout: 'Installed Skep', stderr: warning })
  }
  for (const option of ['--url=', '--format '])
    t.match(await install(`${option}https://ada:hunter2@a`), { code: 2, stderr: 'https://***@a' })
})

t.test('the kernel decides the architecture', { skip }, async (t) => {
  const as = async (machine: string) => {
    const uname = join(host.directory, 'uname')
    writeFileSync(uname, `#!/bin/sh\necho Linux ${machine}\n`, { mode: 0o755 })
    return install(`${url}/good init`, `PATH=${host.directory}:$PATH`)
  }
  t.match(await as('armv7l'), { code: 1, stderr: 'this machine runs Linux armv7l' })
  // The libraries are those of another architecture, as on a Raspberry Pi with 32-bit programs.
  const [machine, name] = arch === 'amd64' ? ['aarch64', 'arm64'] : ['x86_64', 'amd64']
  t.match(await as(machine), { code: 0, stdout: `skep-9.0.0-linux-${name}.tar.gz init\n` })
})

t.test('a truncated, altered or missing file installs nothing', { skip }, async (t) => {
  const refuses = async (words: string, stderr: string): Promise<void> => {
    t.match(await install(`${words} init`), { code: 1, stderr }, words)
    t.equal(await mustShell(host, listInstalled), '')
  }
  for (const [format, file] of Object.entries(files)) {
    const truncated = spoil(`truncated-${format}`, file, (bytes) => bytes.subarray(0, -1))
    const altered = spoil(`altered-${format}`, file, (bytes) => bytes.with(-1, 32))
    for (const source of [truncated, altered]) {
      await refuses(`--format ${format} ${source}`, `${file} does not match its checksum`)
    }
  }
  const sums = (name: string, change: (text: string) => string) =>
    spoil(name, 'SHA256SUMS', (bytes) => change(bytes.toString()))
  const short = sums('short', (text) => text.slice(0, text.indexOf(files.deb) + 9))
  const mixed = sums('mixed', (text) => text + text.replaceAll('9.0.0', '9.0.1'))
  const missing = sums('missing', (text) => text.replaceAll('9.0.0', '9.0.1'))
  await refuses(short, 'does not list')
  await refuses(mixed, 'lists both')
  await refuses(missing, 'Cannot copy')
  await refuses(`${url}/nothing`, 'Cannot copy')
})

t.test('a truncated script does nothing', { skip }, async (t) => {
  const text = readFileSync(installScript, 'latin1').trimEnd()
  const lineEnds = [...text.matchAll(/\n/g)].map(({ index }) => index)
  const lastBytes = Array.from({ length: 30 }, (_, index) => text.length - 1 - index)
  const each = `for size in $3; do
    head -c $size "$1" | sh -s -- "$2" init 2>/dev/null || true
  done`
  const sizes = [...lineEnds, ...lastBytes].join(' ')
  t.equal(await mustShell(host, each, installScript, `${url}/good`, sizes), '')
  t.equal(await mustShell(host, listInstalled), '')
})

t.test('an installed agent is never replaced', { skip }, async (t) => {
  for (const path of ['/usr/local/bin/agent', '/usr/bin/agent', '/opt/skep/agent']) {
    const add = `mkdir -p $(dirname $1); printf '#!/bin/sh\\necho %s\\n' "$2" >$1; chmod +x $1`
    await mustShell(host, add, path, 'Skep agent version 8.0.0')
    t.match(await install(`${url}/good`), { code: 1, stderr: `${path} is Skep 8.0.0` })
    await mustShell(host, add, path, 'another program')
    t.match(await install(`${url}/good`), { code: 1, stderr: 'does not run as Skep' })
    t.equal(await mustShell(host, '$1; rm -r $1; rm -rf /opt/skep', path), 'another program')
  }
  await mustShell(host, 'mkdir /run/skep; touch /run/skep/agent.sock')
  t.match(await install(`${url}/good`), { code: 1, stderr: 'An agent from another location' })
  t.equal(await mustShell(host, listInstalled), '')
})

t.test('the token is in neither the arguments nor the environment', { skip }, async (t) => {
  const words = `--format executable ${url}/good join`
  t.match(await install(words), { code: 2, stderr: 'needs a token' })
  const token = 'SKEP_JOIN_TOKEN=SWMTKN-secret'
  t.match(await install(`${words} --defer`, token), { code: 2, stderr: 'Pass --token-file' })
  t.equal(await mustShell(host, listInstalled), '')
  const { stdout } = await install(`${words} --no-service`, token)
  const [, file = ''] = / join --token-file (\S+) --no-service\n$/.exec(stdout) ?? []
  t.not(file, '', stdout)
  t.match(await shell(host, 'test -e "$1"', file), { code: 1 }, 'the file is removed')
})

t.test('one command installs the agent and joins a cluster', { skip }, async (t) => {
  const [manager, worker] = [lab.host(0), lab.host(1)]
  const directory = join(served, 'real')
  const { version } = JSON.parse(readFileSync(join(installScript, '../../../package.json'), 'utf8'))
  mkdirSync(directory)
  symlinkSync(await freshAgent(), join(directory, `skep-${version}-linux-${arch}`))
  writeChecksums(directory)
  const start = '"$1" --format executable "$2" $3 --no-service --runtime embedded'
  await mustShell(manager, start, installScript, directory, 'init')
  const token = await mustShell(manager, 'agent token worker -q')
  const joinWith = (secret: string) =>
    shell(worker, `SKEP_JOIN_TOKEN=$4 ${start}`, installScript, `${url}/real`, 'join', secret)
  t.match(await joinWith('wrong'), { code: 1 }, 'a failed join fails the script')
  t.match(await joinWith(token), { code: 0, stdout: /already installed.*joined a swarm/s })
  await checkNodes(t, manager, ['n1', 'n2'])
})
