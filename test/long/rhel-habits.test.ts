// Tests a machine with the habits of the RHEL family: sudo does not search /usr/local/bin, and
// Docker's socket belongs to Podman. The programs are Debian's.

import { copyFileSync, mkdirSync, readFileSync, symlinkSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { freshAgent } from '../../scripts/build/fresh-agent.ts'
import { writeChecksums } from '../../scripts/build/release.ts'
import { composeRoot } from '../../scripts/lab/engines.ts'
import { rootDirectory } from '../../scripts/lab/root-directory.ts'
import { installScript, mustShell, shell } from '../build/install-lab.ts'
import { Agent } from '../support/agent.ts'
import { writeVariant } from '../support/executables.ts'
import { savedImage } from '../support/images/image-store.ts'
import { imageArchive, webImage } from '../support/images/images.ts'
import { openLab } from '../support/lab.ts'
import { releasedExecutable } from '../support/released.ts'
import { waitFor } from '../support/wait.ts'

const patience = { timeoutMs: 120_000, everyMs: 500 }
const packages = ['podman', 'sudo']
const root = await rootDirectory({ release: 'trixie', packages, base: await composeRoot() })
const executable = await freshAgent()
const lab = await openLab({ hosts: 2, root })
t.teardown(() => lab.close())

// The socket's name does not reveal Podman.
for (const host of [lab.host(0), lab.host(1)]) {
  const service = ['system', 'service', '--time=0', 'unix:///run/docker.sock']
  host.start('podman', ['podman', '--root', join(host.directory, 'podman'), ...service])
  await waitFor({ what: 'Podman', ...patience }, () =>
    mustShell(host, 'curl -sf --unix-socket /run/docker.sock http://podman/_ping'),
  )
}

await t.test('a new user installs, runs, upgrades and removes Skep with sudo', async (t) => {
  const host = lab.host(0)
  const sudo = (line: string): Promise<string> =>
    mustShell(host, `setpriv --reuid ann --regid ann --clear-groups sudo -n ${line}`)
  const release = join(host.directory, 'release')
  const { version } = JSON.parse(
    readFileSync(join(import.meta.dirname, '../../package.json'), 'utf8'),
  )
  const arch = process.arch === 'x64' ? 'amd64' : 'arm64'
  mkdirSync(release)
  symlinkSync(executable, join(release, `skep-${version}-linux-${arch}`))
  writeChecksums(release)
  const install = `sh ${installScript} --format executable ${release}`
  // The root of this host is an overlay file system, which cannot hold the overlays of containers.
  const prepare = `useradd ann; echo 'ann ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/ann
    mkdir -p "$1" /var/lib/skep; mount --bind "$1" /var/lib/skep`
  await mustShell(host, prepare, join(host.directory, 'state'))
  t.notMatch(await sudo(install), 'link', "Debian's sudo needs no link")
  await mustShell(
    host,
    'echo "Defaults secure_path = /sbin:/bin:/usr/sbin:/usr/bin" >>/etc/sudoers',
  )
  await t.rejects(sudo('agent --version'), /command not found/)
  t.match(await sudo(install), 'Added the link /usr/bin/agent')

  await sudo('agent init --no-service')
  t.match(await sudo('agent node logs self'), /runtime\.podman-ignored.*runtime=embedded/s)
  t.notMatch((await shell(host, 'agent doctor')).stdout, /Podman|Docker/)
  const [plan, archive] = [webImage('1.0'), join(host.directory, 'image.tar')]
  const config = { Cmd: plan.command }
  writeFileSync(archive, savedImage({ layers: [imageArchive(plan)], names: ['web:1'], config }))
  await sudo(`agent image load -i ${archive}`)
  await sudo('agent network create --driver overlay net')
  const ports = [8080, 81, 443, 9000, 9001, 9002].map((port) => `-p ${port}:8080`).join(' ')
  await sudo(
    `agent service create --detach --name web --network net --mount src=data,dst=/data ${ports} web:1`,
  )
  const fetchPage = (port: number) =>
    mustShell(lab.host(1), `curl -sf --max-time 2 http://${host.address}:${port}/`)
  await waitFor({ what: 'the page', ...patience }, () => fetchPage(8080))

  const firewall = `add table inet own
    add chain inet own input { type filter hook input priority 0; policy drop; }
    add rule inet own input iif lo accept
    add rule inet own input iifname != eth0 accept`
  await mustShell(host, 'echo "$1" | nft -f -', firewall)
  await t.rejects(fetchPage(443))
  const suggestion = await waitFor({ what: 'a suggested command', ...patience }, async () => {
    const { stdout } = await shell(host, 'agent status')
    return /Suggested fix there: (.*)/.exec(stdout)?.[1]
  })
  await mustShell(host, suggestion)
  for (const port of [8080, 81, 443, 9000, 9001, 9002]) await t.resolves(fetchPage(port), `${port}`)

  const [next, newer] = [join(host.directory, 'next'), version.replace(/^\d/, '9')]
  writeVariant(next, { from: executable, version: newer })
  t.match(await sudo(`agent upgrade --monitor 1s ${next}`), 'The upgrade is complete')
  t.equal(await sudo('agent --version'), `Skep agent version ${newer}`)
  const list = 'find /usr/bin /usr/local/bin -name "agent*" -printf "%p %y\\n" | sort'
  t.equal(
    await mustShell(host, list),
    '/usr/bin/agent l\n/usr/local/bin/agent f\n/usr/local/bin/agent.old f',
  )

  t.match(await sudo('agent uninstall --force'), 'agent uninstall --remove-volumes')
  t.match(await sudo('agent uninstall --force --remove-volumes'), 'Removed the link /usr/bin/agent')
  t.equal(await mustShell(host, list), '/usr/local/bin/agent f')
  await mustShell(host, 'echo other >/usr/bin/agent; /usr/local/bin/agent uninstall --force')
  t.equal(await mustShell(host, 'cat /usr/bin/agent'), 'other', 'another program is kept')
})

await t.test('a node that a release has put on Podman stays there, and warns', async (t) => {
  const host = lab.host(1)
  const copy = join(host.directory, 'released')
  copyFileSync(await releasedExecutable('72a6e077'), copy)
  const released = new Agent(host, { command: [copy] })
  await released.start()
  await released.mustCli('swarm', 'init')
  t.match(released.log(), 'runtime=docker')
  await released.stop()
  const agent = new Agent(host, {})
  await agent.start()
  await waitFor({ what: 'a warning', ...patience }, () =>
    agent.currentLog().includes('runtime.podman-used'),
  )
  t.match(agent.currentLog(), 'runtime=docker')
  t.match((await agent.cli('doctor')).stdout, /^Warning: .* is Podman and not Docker/m)
  const overview = JSON.stringify(await agent.json({ path: '/skep/overview' }))
  t.match(overview, 'is Podman and not Docker', 'the status has the warning too')
})
