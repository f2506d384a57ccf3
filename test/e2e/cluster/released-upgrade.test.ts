// Upgrades a cluster of each release that has `agent upgrade` with that command, and rolls the
// cluster back. CI runs only the last release. upgrade.test.ts covers the manual procedure.

import { readFileSync } from 'node:fs'
import t from 'tap'
import packageJson from '../../../package.json' with { type: 'json' }
import { builtAgent, startInstalled } from '../../support/executables.ts'
import { importImage, webImage } from '../../support/images/images.ts'
import { trafficOf } from '../../support/images/transfers.ts'
import { openLab } from '../../support/lab.ts'
import {
  isAtLeast,
  releasedExecutable,
  releasedSkipReason,
  selectReleases,
  upgradableReleases,
} from '../../support/released.ts'
import { waitFor } from '../../support/wait.ts'
import { Cluster } from '../support/cluster.ts'
import {
  awaitEcho,
  awaitTrafficCount,
  echoService,
  holdConnections,
  trafficPids,
} from '../support/held-connections.ts'
import { web1 } from '../support/one-node.ts'
import { startTraffic } from '../support/traffic.ts'

for (const release of selectReleases(...upgradableReleases)) {
  /** Earlier releases serve their ports from the agent's own process, and close their connections. */
  const hasTrafficProcess = isAtLeast(release, '72a6e077')
  const trafficCount = hasTrafficProcess ? 1 : 0
  const skip = (await releasedSkipReason(release)) ?? false
  t.test(`${release} keeps its tasks through an upgrade and a rollback`, { skip }, async (t) => {
    const [released, current] = [await releasedExecutable(release), builtAgent()]
    const lab = await openLab({ hosts: 3 })
    t.teardown(() => lab.close())
    const agents = await Promise.all(
      lab.hosts.map((host) => startInstalled(host, { from: released })),
    )
    const cluster = new Cluster({ lab, agents, engines: [] })
    await Promise.all(agents.map((agent) => importImage(agent, webImage('1.0'))))
    await cluster.must(0, 'swarm', 'init')
    await cluster.must(1, 'join', await cluster.must(0, 'token', 'manager', '-q'))
    await cluster.must(2, 'join', await cluster.must(0, 'token', 'worker', '-q'))
    const create = ['service', 'create', '--detach', '--mode', 'global', '--name']
    const check = ['--health-cmd', 'true', '--health-interval', '2s']
    await cluster.must(0, ...create, 'db', ...check, '--mount', 'src=data,dst=/data', web1)
    await cluster.must(0, 'swarm', 'update', '--acme', 'off')
    await cluster.must(0, 'network', 'create', '--driver', 'overlay', 'net')
    await cluster.must(
      0,
      ...echoService('echo', 8001, '--network', 'net', '--constraint', 'node.hostname==n2'),
    )
    await awaitEcho('echo', lab.hosts)
    const [n1, n3] = [lab.host(0), lab.host(2)]
    const runningTasks = async (): Promise<readonly string[]> =>
      (await cluster.awaitRunning('db', 3)).map(({ ID }) => ID).sort()
    const before = await runningTasks()
    const releasedVersion = await cluster.must(0, '--version')

    /** Runs `agent upgrade` with the installed executable, and checks that it installs `file`. */
    const install = async (file: string, argument: string): Promise<void> => {
      const url = `http://${n3.address}:8001/`
      const client = await startTraffic(n1, { url, kind: 'fresh', ratePerSecond: 10, sentMin: 1 })
      const endHeld = hasTrafficProcess
        ? await holdConnections(n1, { name: 'echo', port: 8001, hosts: lab.hosts })
        : undefined
      const output = await cluster.must(0, 'upgrade', '--monitor', '0s', argument)
      t.same((await client.stop()).lost, [], 'no request has failed')
      if (endHeld !== undefined) t.same(await endHeld(), [], 'no open connection has broken')
      t.match(output, /3 of 3 nodes are done/)
      const wanted = readFileSync(file)
      for (const { installedPath, host } of agents) {
        t.ok(readFileSync(installedPath).equals(wanted), `${host.name} has installed the file`)
      }
      t.same(await runningTasks(), before, 'no task was replaced')
    }

    const releasedPids = await trafficPids(n3)
    const idle = await trafficOf(n3)
    const trial = cluster.cli(0, 'upgrade', '--monitor', '60s', current)
    await waitFor(
      {
        what: 'listening traffic process of the new agent',
        timeoutMs: 300_000,
        describe: async () => JSON.stringify(await trial),
      },
      async () => {
        const { stdout } = await n3.run(['ss', '-Hltnp', 'sport = :8001'])
        const pids = stdout.match(/(?<="skep-traffic",pid=)\d+/g) ?? []
        return pids.some((pid) => !releasedPids.includes(pid))
      },
    )
    t.comment(`n3 has received ${(await trafficOf(n3)).received - idle.received} bytes`)
    await n3.run(['kill', '-KILL', String(agents[2]?.daemonPid())])
    t.match(await trial, { code: 1, stdout: /n3: .*Rolled back/ })
    await awaitTrafficCount(n3, trafficCount)
    await awaitEcho('echo', [n3])

    await install(current, current)
    // The preinst script of the released package reads the version from this line.
    const currentVersion = await cluster.must(0, '--version')
    t.equal(currentVersion, `Skep agent version ${packageJson.version}`)
    t.not(currentVersion, releasedVersion, 'this code has its own version')
    await cluster.must(0, ...create, 'new', web1)
    await cluster.awaitRunning('new', 3)

    await install(released, '--rollback')
    for (const host of lab.hosts) await awaitTrafficCount(host, trafficCount)
    await awaitEcho('echo', lab.hosts)
    await cluster.must(1, 'service', 'rm', 'new')
    await cluster.must(1, ...create, 'old', web1)
    await cluster.awaitRunning('old', 3)
  })
}
