// Tests how running containers affects the host's own network. Neighboring machines must gain no
// new access, and the host must keep its existing routes and settings.

import { execFileSync } from 'node:child_process'
import { closeSync, mkdirSync, mkdtempSync, rmSync, writeFileSync, writeSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { systemClock } from '../../../agent/base/clock.ts'
import { finishVolatileWrites } from '../../../agent/base/volatile-file.ts'
import type { RuntimeNetwork } from '../../../agent/containers/runtime/network/network.ts'
import { watchFirewall } from '../../../agent/daemon/firewall-watch.ts'
import { startRepairLoop } from '../../../agent/daemon/repair-loop.ts'
import { Firewalld } from '../../../agent/firewall/firewalld.ts'
import { Forwarding, forwardingFile } from '../../../agent/firewall/forwarding.ts'
import { closedPorts } from '../../../agent/firewall/other-firewalls.ts'
import { asId, type NetworkId } from '../../../core/base/id.ts'
import { watchKernelChanges } from '../../../net/linux/netlink/kernel-changes.ts'
import { Netlink, withNetlink } from '../../../net/linux/netlink/netlink.ts'
import { readSysctl, setSysctl } from '../../../net/linux/sysctl.ts'
import { openTap } from '../../../net/linux/tap.ts'
import { openNeighbor } from '../../support/neighbors.ts'
import {
  enterNewNetworkNamespace,
  openTestRuntime,
  runToEnd,
  script,
  soon,
} from '../../support/runtime.ts'
import { waitFor } from '../../support/wait.ts'

enterNewNetworkNamespace()
const [lan, plant] = [openNeighbor('eth0', 1), openNeighbor('eth1', 2)]
t.teardown(() => {
  for (const neighbor of [lan, plant]) neighbor.close()
})
lan.routeByHost('10.9.2.0/24', 'fd09:2::/64', '172.16.0.0/12', '10.77.0.0/16', 'fd77::/16')
plant.routeByHost('10.9.1.0/24', 'fd09:1::/64')
plant.answer(80, 'plant')

/**
 * Returns the gateway of the default IPv6 route, which the host learns from a router advertisement.
 */
function advertisedRoute(): string | undefined {
  const netlink = new Netlink()
  try {
    return netlink.routes({ version: 6 }).find(({ destination }) => destination === '::/0')?.gateway
  } finally {
    netlink.close()
  }
}

function forwards(): readonly (string | undefined)[] {
  return ['net/ipv4/ip_forward', 'net/ipv6/conf/all/forwarding'].map(readSysctl)
}

const awaitRoute = (): Promise<string> =>
  waitFor({ what: 'advertised route', timeoutMs: 30_000, everyMs: 20 }, advertisedRoute)

/** Asserts that the LAN neighbor cannot reach any of the addresses through this host. */
async function refuses(t: Test, addresses: readonly string[]): Promise<void> {
  const answers = await Promise.all(addresses.map((address) => lan.ask(address, 80)))
  t.same(answers.join(''), '', addresses.join(' '))
}

t.test('running containers does not turn the host into a router for other machines', async (t) => {
  t.same(forwards(), ['0', '0'])
  lan.advertise(1_800)
  const route = await awaitRoute()
  let host = openTestRuntime()
  t.teardown(() => host.close())
  const { executor, runtime } = host
  const six: RuntimeNetwork = {
    id: asId<NetworkId>('six'.padEnd(25, '0')),
    name: 'six',
    bridge: 'sk-six',
    mtu: 1380,
    isInternal: false,
    subnets: [
      { subnet: '10.77.1.0/24', gateway: '10.77.1.1' },
      { subnet: 'fd77:1::/64', gateway: 'fd77:1::1' },
    ],
  }
  await runtime.networks.ensure(six)
  t.same(forwards(), ['1', '1'])
  t.equal(advertisedRoute(), route, 'the advertised route is kept')
  lan.advertise(0)
  await waitFor({ what: 'removal of the route', timeoutMs: 30_000, everyMs: 20 }, () =>
    advertisedRoute() === undefined ? true : undefined,
  )
  lan.advertise(1_800)
  t.equal(await awaitRoute(), route, 'router advertisements are still accepted')
  const late = openNeighbor('eth2', 3)
  t.teardown(() => late.close())
  t.equal(
    readSysctl('net/ipv6/conf/eth2/accept_ra'),
    '2',
    'advertisements are also accepted on a new link',
  )
  t.equal(
    readSysctl('net/ipv6/conf/sk-six/accept_ra'),
    '0',
    'advertisements from containers are ignored',
  )

  const words = 'while :; do echo honey | nc -l -p 80; done'
  const networkId = six.id as NetworkId
  const place = { networkId, addresses: ['10.77.1.9/24', 'fd77:1::9/64'], aliases: [] }
  const published = { protocol: 'tcp', targetPort: 80, publishMode: 'host' } as const
  const server = script(
    words,
    {},
    {
      networks: [place],
      ports: [{ ...published, publishedPort: 8081 }],
    },
  )
  await executor.prepare(server, soon())
  await executor.start(server, soon())
  await waitFor({ what: 'response from a published port', timeoutMs: 10_000 }, async () => {
    return (await lan.ask('10.9.1.1', 8081)) === 'honey'
  })
  await refuses(t, ['10.77.1.9', 'fd77:1::9', '10.9.2.2', 'fd09:2::2'])
  const beside = { networks: [{ ...place, addresses: ['10.77.1.10/24', 'fd77:1::10/64'] }] }
  const client = script('nc -w 2 10.9.2.2 80; nc -w 2 10.77.1.9 80', {}, beside)
  t.equal(
    (await runToEnd(executor, client)).output,
    'plant\nhoney\n',
    'containers can reach both addresses',
  )
  // A killed agent leaves its settings in the kernel. The next agent must still know the original
  // values.
  host = host.reopen()
  await refuses(t, ['10.77.1.9', '10.9.2.2'])
  await host.executor.stop(server, 0, soon())
  await host.executor.remove(server.id, soon())
  await host.runtime.networks.remove(networkId, [])
  host.runtime.networks.releaseIfIdle()
  t.same(forwards(), ['0', '0'], 'the original settings are restored')
  t.equal(readSysctl('net/ipv6/conf/eth0/accept_ra'), '1')
  t.equal(advertisedRoute(), route)
})

t.test('a host that is already a router keeps routing', async (t) => {
  setSysctl('net/ipv4/ip_forward', '1')
  const host = openTestRuntime()
  t.teardown(() => host.close())
  const server = script('while :; do echo honey | nc -l -p 80; done')
  await host.executor.prepare(server, soon())
  const { addresses } = await host.executor.start(server, soon())
  t.equal(await lan.ask('10.9.2.2', 80), 'plant')
  t.equal(await lan.ask(addresses[0] ?? '', 80), '', 'neighbors cannot reach containers directly')
  await host.executor.stop(server, 0, soon())
  host.runtime.networks.releaseIfIdle()
  t.same(forwards(), ['1', '0'])
  t.equal(await lan.ask('10.9.2.2', 80), 'plant')
})

t.test('a link that forwards on its own keeps forwarding, and its settings return', async (t) => {
  setSysctl('net/ipv4/ip_forward', '0')
  const settings = {
    'net/ipv4/conf/eth0/forwarding': '1',
    'net/ipv4/conf/eth1/forwarding': '1',
    'net/ipv6/conf/eth1/forwarding': '1',
    'net/ipv4/conf/all/accept_redirects': '0',
  }
  for (const [name, value] of Object.entries(settings)) setSysctl(name, value)
  const directory = mkdtempSync(join(tmpdir(), 'skep-forwarding-'))
  t.teardown(() => {
    for (const name of Object.keys(settings)) setSysctl(name, '0')
    rmSync(directory, { recursive: true, force: true })
  })
  const forwarding = new Forwarding(join(directory, forwardingFile))
  forwarding.open([4, 6])
  t.equal(await lan.ask('10.9.2.2', 80), 'plant')
  t.equal(readSysctl('net/ipv6/conf/eth1/accept_ra'), '1', 'a router still ignores advertisements')
  forwarding.close()
  await finishVolatileWrites()
  t.same(forwards(), ['0', '0'])
  t.same(Object.keys(settings).map(readSysctl), Object.values(settings))
})

t.test(
  'network settings that other programs remove are restored when the kernel reports the change',
  async (t) => {
    setSysctl('net/ipv4/ip_forward', '0')
    const host = openTestRuntime()
    t.teardown(() => host.close())
    const { runtime, executor } = host
    const ports = [
      { protocol: 'tcp', targetPort: 80, publishMode: 'host', publishedPort: 8081 },
    ] as const
    const server = script('while :; do echo honey | nc -l -p 80; done', {}, { ports })
    await executor.prepare(server, soon())
    const { addresses } = await executor.start(server, soon())
    const honey = async (): Promise<true | undefined> =>
      (await lan.ask('10.9.1.1', 8081)) === 'honey' || undefined
    await waitFor({ what: 'published port', timeoutMs: 10_000 }, honey)
    t.same(runtime.networks.repair(), [], 'nothing needs repair')
    execFileSync('nft', ['flush', 'ruleset'])
    t.equal(
      await lan.ask('10.9.2.2', 80),
      'plant',
      'the host forwards everything without its rules',
    )

    const repaired: string[] = []
    const stop = startRepairLoop({
      clock: systemClock,
      log: () => undefined,
      watch: watchKernelChanges,
      repairers: () => [
        () => {
          const found = runtime.networks.repair()
          repaired.push(...found)
          return found
        },
      ],
    })
    t.teardown(stop)
    const awaitRepaired = async (...what: readonly string[]): Promise<void> => {
      const isRepaired = (): true | undefined =>
        what.every((each) => repaired.some((name) => name.startsWith(each))) || undefined
      await waitFor({ what: what.join(), timeoutMs: 10_000 }, isRepaired)
      await waitFor({ what: `published port after ${what.join()}`, timeoutMs: 10_000 }, honey)
    }
    execFileSync('nft', ['flush', 'ruleset'])
    setSysctl('net/ipv4/ip_forward', '0')
    execFileSync('ip', ['address', 'flush', 'dev', 'skep0'])
    await awaitRepaired('table skep-runtime', 'forwarding', 'bridge skep0')
    execFileSync('nft', ['delete', 'table', 'inet', 'skep-forward'])
    execFileSync('ip', ['link', 'delete', 'skep0'])
    // The MTU is below 1500, as on a PPPoE link or in most clouds.
    execFileSync('ip', ['link', 'set', 'eth0', 'mtu', '1400'])
    execFileSync('ip', ['route', 'add', 'default', 'via', '10.9.1.2'])
    await awaitRepaired('table skep-forward', 'bridge port veth')
    const client = await runToEnd(executor, script('cat /sys/class/net/eth0/mtu'))
    t.equal(
      client.output,
      '1400\n',
      "the container's MTU does not exceed that of the host's default route",
    )
    execFileSync('ip', ['route', 'delete', 'default'])
    execFileSync('ip', ['link', 'set', 'eth0', 'mtu', '1500'])
    // ufw runs these commands when it starts and on each reload.
    for (const words of ['-P FORWARD DROP', '-F FORWARD']) {
      repaired.length = 0
      execFileSync('iptables', words.split(' '))
      await awaitRepaired("forwarding rules in another program's firewall")
    }
    const shown = execFileSync('iptables', ['-S', 'FORWARD'], { encoding: 'utf8' })
    t.match(shown, /-A FORWARD -i skep0 .*-j ACCEPT/, 'iptables can still read its table')
    execFileSync('iptables', ['-P', 'INPUT', 'DROP'])
    execFileSync('iptables', ['-A', 'INPUT', '-p', 'tcp', '--dport', '8080', '-j', 'ACCEPT'])
    t.match(closedPorts([8080, 2377]), [/port 2377; .*"iptables -I INPUT -p tcp --dport 2377 /])
    await refuses(t, ['10.9.2.2', addresses[0] ?? ''])
    stop()
    await executor.stop(server, 0, soon())
    runtime.networks.releaseIfIdle()
    const left = execFileSync('iptables', ['-S'], { encoding: 'utf8' })
    t.notMatch(left, /skep/, "the other program's rules are restored")
    execFileSync('nft', ['flush', 'ruleset'])
  },
)

t.test(
  "another engine's containers keep outbound access after our containers are removed",
  async (t) => {
    setSysctl('net/ipv4/ip_forward', '0')
    const host = openTestRuntime()
    t.teardown(() => host.close())
    const { runtime, executor } = host
    const task = script('sleep 60')
    await executor.prepare(task, soon())
    await executor.start(task, soon())
    const other = openNeighbor('veth0', 4, 'docker0')
    t.teardown(() => other.close())
    other.routeByHost('10.9.2.0/24')
    plant.routeByHost('10.9.4.0/24')
    t.equal(await other.ask('10.9.2.2', 80), 'plant')
    await executor.stop(task, 0, soon())
    runtime.networks.releaseIfIdle()
    t.same(forwards(), ['1', '0'])
    t.equal(await other.ask('10.9.2.2', 80), 'plant')
    await refuses(t, ['10.9.2.2'])
  },
)

t.test('virtual machines on a LAN bridge reach each other but no other link', async (t) => {
  setSysctl('net/ipv4/ip_forward', '0')
  const directory = mkdtempSync(join(tmpdir(), 'skep-forwarding-'))
  t.teardown(() => rmSync(directory, { recursive: true }))
  const [one, other] = [openNeighbor('vnet0', 5, 'br0'), openNeighbor('vnet1', 5, 'br0')]
  t.teardown(() => [one, other].forEach((machine) => void machine.close()))
  const netlink = new Netlink()
  // Adds a bridge port that connects to other machines, like a network card.
  const master = netlink.link('br0')?.index ?? 0
  const vxlan = { vni: 5, local: '10.9.1.1', port: 4789, hasLearning: false }
  netlink.addLink({ name: 'eth5', kind: 'vxlan', vxlan, master, isUp: true })
  netlink.close()
  // If br_netfilter is loaded, bridged frames pass through the IP firewall rules.
  for (const version of ['', '6']) setSysctl(`net/bridge/bridge-nf-call-ip${version}tables`, '1')
  one.answer(80, 'one')
  other.routeByHost('10.9.2.0/24')
  plant.routeByHost('10.9.5.0/24')
  const forwarding = new Forwarding(join(directory, forwardingFile))
  forwarding.guard([])
  forwarding.open([4, 6])
  t.teardown(() => forwarding.close())
  t.equal(await other.ask('10.9.5.2', 80), 'one')
  t.equal(await other.ask('fd09:5::2', 80), 'one')
  t.equal(await other.ask('10.9.2.2', 80), '')
})

t.test('the dropped traffic of a VPN that starts after Skep is reported', async (t) => {
  setSysctl('net/ipv4/ip_forward', '0')
  const directory = mkdtempSync(join(tmpdir(), 'skep-forwarding-'))
  t.teardown(() => rmSync(directory, { recursive: true }))
  const findings = watchFirewall(() => [], systemClock.steadyMs)
  t.same(findings(true), [])
  const forwarding = new Forwarding(join(directory, forwardingFile))
  forwarding.open([4])
  t.teardown(() => forwarding.close())
  await refuses(t, ['10.9.2.2'])
  t.same(findings(true), [], 'a neighbour on the LAN is not reported')
  const { fd, index } = openTap({ name: 'vpn0', mtu: 1_500, mac: '02:00:00:00:00:01' })
  t.teardown(() => closeSync(fd))
  const netlink = new Netlink()
  netlink.addAddress({ index, cidr: '10.9.6.1/24' })
  netlink.setLink({ index, isUp: true })
  netlink.close()
  // The headers of the TAP device and of Ethernet, and a UDP datagram from 10.9.6.2 to 10.9.2.2.
  const frame = [
    '00'.repeat(10),
    '0200000000010200000000020800',
    '4500001c0000000040115ebc0a0906020a090202',
    '0035003500080000',
  ]
  writeSync(fd, Buffer.from(frame.join(''), 'hex'))
  const found = await waitFor({ what: 'finding', timeoutMs: 10_000 }, () => findings(true)[0])
  t.match(found, { level: /^fault$/, text: /VPN/, remedy: /ip_forward=1/ })

  forwarding.repair()
  await refuses(t, ['10.9.2.2'])
  execFileSync('sh', ['-c', 'echo 1 >/proc/sys/net/ipv4/ip_forward'])
  await waitFor({ what: 'end of the finding', timeoutMs: 10_000 }, () => {
    forwarding.repair()
    return findings(true).length === 0
  })
  t.equal(await lan.ask('10.9.2.2', 80), 'plant', 'a program that enables forwarding gets it')
  forwarding.close()
  await finishVolatileWrites()
  t.equal(forwards()[0], '1', 'and keeps it after Skep')
})

for (const [setting, answer] of [
  ['#net.ipv6.conf.all.forwarding=1', ''],
  ['net.ipv6.conf.all.forwarding = 1', 'plant'],
]) {
  t.test(`after a reboot with Docker, "${setting}" decides about IPv6 forwarding`, async (t) => {
    const root = mkdtempSync(join(tmpdir(), 'skep-forwarding-'))
    t.teardown(() => rmSync(root, { recursive: true }))
    const [path, name] = [join(root, forwardingFile), 'net/ipv6/conf/all/forwarding']
    mkdirSync(join(root, 'etc/sysctl.d'), { recursive: true })
    writeFileSync(join(root, 'etc/sysctl.d/router.conf'), `${setting}\n`)
    writeFileSync(path, JSON.stringify({ boot: 'earlier', former: { [name]: '0' } }))
    // An earlier test has left this bridge, for which forwarding would stay enabled.
    withNetlink((netlink) => netlink.removeLink('docker0'))
    setSysctl(name, '1')
    const forwarding = new Forwarding(path, [6], root)
    forwarding.guard([])
    forwarding.open([6])
    forwarding.repair()
    t.equal(await lan.ask('fd09:2::2', 80), answer)
    await finishVolatileWrites()
    new Forwarding(path).close()
    await finishVolatileWrites()
    t.equal(forwards()[1], answer === '' ? '0' : '1', 'a stop restores the setting')
  })
}

t.test('firewalld is asked to trust the bridges of containers', async (t) => {
  // A fake firewall-cmd accepts the same options and writes the same rules. The real firewalld is
  // tested by a machine type in scripts/lab/machines.ts.
  const directory = mkdtempSync(join(tmpdir(), 'skep-firewalld-'))
  const path = process.env['PATH']
  t.teardown(() => {
    process.env['PATH'] = path
    execFileSync('nft', ['delete', 'table', 'inet', 'firewalld'])
    rmSync(directory, { recursive: true, force: true })
  })
  const program = `#!/bin/sh
for word; do case $word in
  --add-interface=*) nft add rule inet firewalld zones iifname "\\"\${word#*=}\\"" accept ;;
  --remove-interface=*) nft flush chain inet firewalld zones ;;
esac; done
`
  writeFileSync(join(directory, 'firewall-cmd'), program, { mode: 0o755 })
  process.env['PATH'] = `${directory}:${path}`
  const firewalld = new Firewalld()
  t.equal(firewalld.trust(['skep0']), true, 'there is nothing to do while firewalld is not running')
  execFileSync('nft', ['add table inet firewalld; add chain inet firewalld zones'])
  const names = (): string[] =>
    [...String(execFileSync('nft', ['list', 'table', 'inet', 'firewalld'])).matchAll(/"(.+?)"/g)]
      .map(([, name = '']) => name)
      .sort()
  t.equal(firewalld.trust(['skep0']), false)
  t.equal(firewalld.trust(['sk-1', 'skep0']), true, 'a change is already in progress')
  await firewalld.settled()
  t.same(names(), ['sk-1', 'skep0'])
  t.equal(firewalld.trust(['sk-1', 'skep0']), true)
  // A new agent finds the leftover interfaces by their names.
  const restarted = new Firewalld()
  t.equal(restarted.trust([]), false)
  await restarted.settled()
  t.same(names(), [])
  // The bridge of a local network is named like one of Docker's.
  const [first, next] = [new Firewalld(), new Firewalld()]
  first.trust(['br-0123456789ab'])
  await first.settled()
  t.equal(next.trust([]), true)
  t.same(names(), ['br-0123456789ab'], "a bridge that may be Docker's stays")
  next.trust([], ['br-0123456789ab'])
  await next.settled()
  t.same(names(), [], "a bridge that was Skep's is removed")
})
