// Upgrades a fleet of each release in batches, and rolls it back. Twelve boxes are behind NAT, and one of
// them is offline during the upgrade. In a second case, the released manager takes over in the middle of a batch.

import { copyFileSync, readFileSync, renameSync } from 'node:fs'
import t from 'tap'
import { withdrawnReason } from '../../core/object/upgrade.ts'
import type { UpgradeProgress } from '../../core/status/upgrade-progress.ts'
import { Cluster } from '../e2e/support/cluster.ts'
import { web1 } from '../e2e/support/one-node.ts'
import type { Agent } from '../support/agent.ts'
import { builtAgent, startInstalled } from '../support/executables.ts'
import { importImage, webImage } from '../support/images/images.ts'
import { openLab } from '../support/lab.ts'
import {
  isAtLeast,
  releasedExecutable,
  releasedSkipReason,
  upgradableReleases,
} from '../support/released.ts'
import { waitFor } from '../support/wait.ts'

const boxCount = 12
/** These boxes run the replicas of a service. By their names, they would share a batch. */
const replicas = ['n7', 'n8']
const timeoutMs = 600_000

/** The list is empty while the manager restarts. */
function readNodes(manager: Agent): Promise<UpgradeProgress['Nodes']> {
  return manager.json({ path: '/skep/upgrade' }).then(
    (body) => (body as UpgradeProgress).Nodes,
    () => [],
  )
}

for (const release of upgradableReleases) {
  const skip = (await releasedSkipReason(release)) ?? false
  t.test(
    `a fleet of ${release} is upgraded and rolled back in batches`,
    { skip, timeout: 3 * timeoutMs },
    async (t) => {
      const [released, current] = [await releasedExecutable(release), builtAgent()]
      const lab = await openLab({ hosts: 1 + boxCount })
      t.teardown(() => lab.close())
      for (const host of lab.hosts.slice(1)) host.putBehindNat('shop')
      const agents = await Promise.all(
        lab.hosts.map((host) => startInstalled(host, { from: released })),
      )
      const [manager, offline, ...boxes] = agents
      const cluster = new Cluster({ lab, agents, engines: [] })
      await manager.mustCli('swarm', 'init')
      const token = await manager.mustCli('token', 'worker', '-q')
      for (const box of [offline, ...boxes]) await box.mustCli('join', token)
      for (const box of boxes.filter(({ host }) => replicas.includes(host.name))) {
        await importImage(box, webImage('1.0'))
        await manager.mustCli('node', 'update', '--label-add', 'web=1', box.host.name)
      }
      const placement = ['--mode', 'global', '--constraint', 'node.labels.web==1']
      await manager.mustCli('service', 'create', '--detach', '--name', 'web', ...placement, web1)
      const taskIds = async (): Promise<readonly string[]> =>
        (await cluster.awaitRunning('web', 2)).map(({ ID }) => ID).sort()
      const before = await taskIds()

      /** Runs the command of the new version, and checks which nodes are on trial together. */
      const upgrade = async (argument: string): Promise<string> => {
        const command = [current, '-H', manager.url, 'upgrade', '--monitor', '10s', argument]
        let hasEnded = false
        const running = manager.host.run(command, timeoutMs).finally(() => {
          hasEnded = true
        })
        const batches: string[][] = []
        await waitFor({ what: 'end of the command', timeoutMs }, async () => {
          const trials = (await readNodes(manager)).filter(({ State }) =>
            /restarting|monitoring/.test(State),
          )
          if (trials.length > 1) batches.push(trials.map(({ Hostname }) => Hostname))
          return hasEnded
        })
        const { code, stdout, stderr } = await running
        t.comment(stdout)
        t.equal(code, 0, `the command succeeds ${stderr}`)
        t.ok(
          batches.some(({ length }) => length > 2),
          'the batches grow',
        )
        t.notOk(
          batches.some((names) => names.includes('n1')),
          'the manager restarts alone',
        )
        t.notOk(
          batches.some((names) => replicas.every((name) => names.includes(name))),
          'one replica is always left alone',
        )
        t.same(await taskIds(), before, 'no task was replaced')
        return stdout
      }
      const nodesWithout = (file: string): readonly string[] => {
        const wanted = readFileSync(file)
        return agents.flatMap(({ installedPath, host }) =>
          readFileSync(installedPath).equals(wanted) ? [] : host.name,
        )
      }

      offline.host.cut()
      t.match(await upgrade(current), /12 of 13 nodes are done\. 1 node is down/)
      t.same(nodesWithout(current), ['n2'])
      offline.host.repair()
      await waitFor({ what: 'upgrade of the box that has returned', timeoutMs }, async () =>
        (await readNodes(manager)).some(
          ({ Hostname, State }) => Hostname === 'n2' && State === 'done',
        ),
      )
      t.match(await upgrade('--rollback'), /13 of 13 nodes are done/)
      t.same(nodesWithout(released), [])
    },
  )

  t.test(
    `a manager of ${release} takes over during a batch`,
    { skip, timeout: timeoutMs },
    async (t) => {
      const [released, current] = [await releasedExecutable(release), builtAgent()]
      const lab = await openLab({ hosts: 5 })
      t.teardown(() => lab.close())
      // The first two workers already have the file, so the other two form a batch.
      const agents = await Promise.all(
        lab.hosts.map((host, at) => startInstalled(host, { from: at < 3 ? current : released })),
      )
      const [manager, ...workers] = agents
      await manager.mustCli('swarm', 'init')
      const token = await manager.mustCli('token', 'worker', '-q')
      for (const worker of workers) await worker.mustCli('join', token)
      copyFileSync(released, `${manager.installedPath}.released`)
      await manager.mustCli('upgrade', '--detach', '--monitor', '20s', current)
      await waitFor(
        { what: 'batch on trial', timeoutMs },
        async () =>
          (await readNodes(manager)).filter(({ State }) => State === 'monitoring').length === 2,
      )
      await manager.mustCli('upgrade', '--detach', '--resume', '--monitor', '0s')
      renameSync(`${manager.installedPath}.released`, manager.installedPath)
      await manager.mustCli('restart')
      const nodes = await waitFor({ what: 'end of the upgrade', timeoutMs }, async () => {
        const all = await readNodes(manager)
        const states = new Set(all.map(({ State }) => State))
        return (states.has('failed') || (states.has('done') && states.size === 1)) && all
      })
      t.same(
        nodes.filter(({ State }) => State !== 'done'),
        [],
        'the released leader has continued',
      )
      t.equal(
        agents.some((agent) => agent.log().includes(withdrawnReason)),
        !isAtLeast(release, '805e6899'),
        'only a leader that knows no batches repeats a trial',
      )
      const wanted = readFileSync(current)
      t.ok(agents.every(({ installedPath }) => readFileSync(installedPath).equals(wanted)))
    },
  )
}
