// Runs nodes beside the real systemd-networkd and udevd, with files that match every interface. The
// first node uses the built-in runtime, and the second uses Docker.

import { copyFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { composeRoot } from '../../../scripts/lab/engines.ts'
import { rootDirectory } from '../../../scripts/lab/root-directory.ts'
import { startAgent } from '../../support/agent.ts'
import { startEngine } from '../../support/engine.ts'
import { importImage, webImage } from '../../support/images/images.ts'
import { type Host, openLab } from '../../support/lab.ts'
import { lastRelease, releasedExecutable } from '../../support/released.ts'
import { waitFor } from '../../support/wait.ts'

interface TaskJson {
  readonly Status: { readonly State: string }
  readonly NetworksAttachments: readonly { readonly Addresses: readonly string[] }[]
}

const image = 'nigelpoulton/ddd-web:1.0'
const everything = 'Name=*'
/** The default of Yocto (openembedded-core, systemd-conf/wired.network). */
const yocto = 'Type=ether\nName=!veth*'

const packages = ['dbus', 'systemd', 'udev']
const root = await rootDirectory({ release: 'trixie', packages, base: await composeRoot() })
const lab = await openLab({ hosts: 2, root })
t.teardown(() => lab.close())
const [bare, withDocker] = [lab.host(0), lab.host(1)]
const released = { command: [join(lab.directory, 'released')] as const }
// The hosts cannot see the cache directory.
copyFileSync(await releasedExecutable(lastRelease), released.command[0])
const [engine] = await Promise.all([startEngine(withDocker), ...lab.hosts.map(startNetworkd)])
let manager = await startAgent(bare, released)
const worker = await startAgent(withDocker, { engine })
await Promise.all([importImage(manager, webImage('1.0')), importImage(engine, webImage('1.0'))])
await manager.mustCli('init')
await worker.mustCli('join', await manager.mustCli('token', 'worker', '-q'))
await manager.mustCli('network', 'create', '--driver', 'overlay', 'back')
await manager.mustCli(
  ...['service', 'create', '--name', 'web', '--mode', 'global', '--network', 'back'],
  ...['--stop-grace-period', '0s', '--update-parallelism', '0', '--update-monitor', '1ms', image],
)

async function shell(host: Host, script: string): Promise<string> {
  const { code, stdout, stderr } = await host.run(['sh', '-ec', script])
  if (code !== 0) throw new Error(`${script} on ${host.name}: ${stderr}`)
  return stdout.trim()
}

async function startNetworkd(host: Host): Promise<void> {
  await shell(
    host,
    `mkdir -p /run/dbus /run/systemd/netif
    chown systemd-network: /run/systemd/netif
    printf '[Match]\nName=lo eth0\n[Link]\nUnmanaged=yes\n' >/etc/systemd/network/10-lab.network`,
  )
  host.start('dbus', ['dbus-daemon', '--system', '--nofork', '--nopidfile'])
  // udevd would otherwise change the devices of the machine that runs the test.
  const udevd = 'mount -t tmpfs tmpfs /dev; mknod /dev/null c 1 3; exec /lib/systemd/systemd-udevd'
  await shell(host, 'find /lib/udev/rules.d -type f ! -name "*-net-*" -delete')
  host.start('udevd', ['unshare', '--mount', 'sh', '-ec', udevd])
  await until('udevd and D-Bus', () =>
    shell(host, 'test -S /run/udev/control -a -S /run/dbus/system_bus_socket; echo ready'),
  )
  host.start('networkd', ['/lib/systemd/systemd-networkd'], { SYSTEMD_LOG_TARGET: 'console' })
  await until('networkd', () => shell(host, 'networkctl reload; echo ready'))
}

async function until(what: string, probe: () => Promise<unknown>): Promise<void> {
  await waitFor({ what, timeoutMs: 30_000, everyMs: 200 }, async () => Boolean(await probe()))
}

async function setFile(host: Host, name: string, match: string | undefined): Promise<void> {
  const path = `/etc/systemd/network/${name}.network`
  const write = `printf '[Match]\n${match}\n[Network]\nDHCP=yes\n' >${path}`
  await shell(host, `${match === undefined ? `rm ${path}` : write}; networkctl reload`)
}

/** Returns the interfaces that networkd configures, once it has decided about every new interface. */
async function managedLinks(host: Host): Promise<readonly string[]> {
  return waitFor({ what: `decision of networkd on ${host.name}`, timeoutMs: 30_000 }, async () => {
    const rows = (await shell(host, 'networkctl list --no-legend'))
      .split('\n')
      .map((line) => line.trim().split(/\s+/))
      .map(([, name = '', , , setup = '']) => ({ name, setup }))
      .filter(({ name }) => !/^(lo|eth0|docker0|sit0|tunl0)$/.test(name))
    if (rows.some(({ setup }) => /^(pending|initialized)$/.test(setup))) return undefined
    return rows.filter(({ setup }) => setup !== 'unmanaged').map(({ name }) => name)
  })
}

function vethNames(): Promise<string> {
  return shell(bare, `ip -brief link show type veth | grep -v ^eth0 | cut -d@ -f1`)
}

function ownFiles(host: Host): Promise<string> {
  return shell(host, 'ls /run/systemd/network 2>/dev/null || true')
}

/** Waits until the task on the first node reaches both tasks over the overlay. */
function awaitTraffic(): Promise<void> {
  return until('traffic between the tasks', async () => {
    const id = await manager.mustCli('container', 'ls', '-q', '--filter', 'name=^web')
    const tasks = (await manager.json({ path: '/tasks' })) as readonly TaskJson[]
    const running = tasks.filter(({ Status }) => Status.State === 'running')
    for (const { NetworksAttachments } of running) {
      const [address] = (NetworksAttachments[0]?.Addresses[0] ?? '').split('/')
      await manager.mustCli('exec', id, 'timeout', '1', 'wget', '-qO-', `http://${address}:8080`)
    }
    return running.length === 2
  })
}

async function awaitLeftAlone(): Promise<void> {
  for (const host of lab.hosts)
    await until(`the release on ${host.name}`, async () => (await managedLinks(host)).length === 0)
  await awaitTraffic()
}

async function replaceTasks(): Promise<void> {
  await manager.mustCli('service', 'update', '--force', 'web')
  await awaitTraffic()
}

async function replaceManager(options: Parameters<typeof startAgent>[1]): Promise<void> {
  await manager.stop()
  manager = await startAgent(bare, options)
}

t.test('networkd is not reloaded while it leaves the interfaces alone', async (t) => {
  await awaitTraffic()
  await until('the files', () => ownFiles(withDocker))
  t.notMatch(worker.log(), 'networkd.reloaded')
})

t.test('an upgrade takes the existing interfaces back from networkd', async (t) => {
  const before = await vethNames()
  t.match(before, /^sv/)
  await setFile(bare, '80-all', everything)
  await until('the loss of the veth', async () => (await managedLinks(bare)).includes(before))
  await replaceManager({})
  await awaitLeftAlone()
  t.equal(await vethNames(), before, 'the container keeps running')
})

t.test('new interfaces are left alone on both runtimes', async (t) => {
  await setFile(withDocker, '80-wired', yocto)
  await replaceTasks()
  await manager.mustCli('network', 'create', '--driver', 'overlay', 'front')
  await manager.mustCli('service', 'update', '--network-add', 'front', 'web')
  const named = ['--opt', 'com.docker.network.bridge.name=chosen']
  await manager.mustCli('network', 'create', '--driver', 'bridge', ...named, 'local')
  for (const network of ['local', 'bridge'])
    await manager.mustCli('container', 'run', '-d', '--name', network, '--network', network, image)
  t.same(await Promise.all(lab.hosts.map(managedLinks)), [[], []])
  t.match(await vethNames(), /^(veth\w+\n?){4}$/, 'the link with the old name is gone')
  await manager.mustCli('container', 'rm', '--force', 'local', 'bridge')
  await manager.mustCli('service', 'update', '--network-rm', 'front', 'web')
})

t.test('networkd still configures the interfaces of other programs', async (t) => {
  const names = ['br-0123456789ab', 'sk-lan']
  for (const name of names) await shell(bare, `ip link add ${name} type bridge`)
  t.same(await managedLinks(bare), names)
  for (const name of names) await shell(bare, `ip link delete ${name}`)
})

t.test('the last release repairs and removes the interfaces of this version', async (t) => {
  await replaceManager(released)
  await shell(bare, `ip link set ${await vethNames()} nomaster`)
  await awaitTraffic()
  await replaceTasks()
  t.match(await vethNames(), /^sv\w+$/)
  await replaceManager({})
})

t.test('status and doctor name a file that Skep cannot override', async (t) => {
  await setFile(bare, '00-all', everything)
  await setFile(withDocker, '80-wired', everything)
  const causes = [/00-all\.network to the interfaces of Skep/, /80-wired\.network .* of Docker/]
  await until('both problems', async () => {
    const { stdout } = await manager.cli('status')
    return causes.every((cause) => cause.test(stdout))
  })
  t.match((await manager.cli('doctor')).stdout, causes[0])
  await setFile(bare, '00-all', undefined)
  await setFile(withDocker, '80-wired', `${everything}\nDriver=!veth`)
  await replaceTasks()
  await until('the end of the problems', async () => {
    return !(await manager.cli('status')).stdout.includes('systemd-networkd')
  })
})

t.test('leave, stop and uninstall remove the files', async (t) => {
  t.not(await ownFiles(withDocker), '')
  await worker.mustCli('leave')
  t.equal(await ownFiles(withDocker), '', 'after leave')
  const place = ['--state-dir', manager.stateDirectory, '--socket', manager.socket]
  await manager.mustCli('stop', ...place)
  t.equal(await ownFiles(bare), '', 'after stop')
  await manager.start()
  await until('the files', () => ownFiles(bare))
  await manager.kill()
  await manager.mustCli('uninstall', '--force', ...place)
  t.equal(await ownFiles(bare), '', 'after uninstall')
})
