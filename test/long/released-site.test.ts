// Sets up the site test's shop with each release that has `agent upgrade`, and upgrades it, rolls it back
// and upgrades it again. All checks of the site test follow each step (test/chaos/README.md).

import t from 'tap'
import { chaosNeeds, installMissing } from '../../scripts/lab/packages.ts'
import { formatFailure } from '../chaos/report.ts'
import { runChaos } from '../chaos/run.ts'
import { actions } from '../chaos/shop/actions.ts'
import type { Action, RoundContext } from '../chaos/shop/context.ts'
import { shopScenarioIn } from '../chaos/shop/round.ts'
import { awaitScheduledBackup, backUp, restore } from '../chaos/shop/saved-data.ts'
import { insist } from '../chaos/site.ts'
import { detached } from '../chaos/workloads.ts'
import { builtAgent } from '../support/executables.ts'
import {
  isAtLeast,
  type ReleasedCommit,
  releasedExecutable,
  releases,
  upgradableReleases,
} from '../support/released.ts'

await installMissing((line) => t.comment(line), chaosNeeds)
const current = builtAgent()
let release: ReleasedCommit

async function upgrade({ shop }: RoundContext, word: string): Promise<void> {
  // Since 72a6e077, a connection survives one upgrade, so the check needs new connections. Earlier
  // releases serve their ports from the agent's own process.
  shop.connections.excuseAll()
  if (isAtLeast(release, '72a6e077')) await shop.connections.reopen()
  shop.connections.excuseRelayed(...shop.site.machines)
  await shop.run('upgrade', '--monitor=2s', word)
  for (const machine of shop.site.machines) {
    const isRelease = (await insist(machine, ['--version'])).includes(releases[release].version)
    if (isRelease !== (word === '--rollback'))
      throw new Error(`${machine.name} has the wrong version.`)
  }
}

/** By default, 2ebe45ec keeps only the last backup of each day, and the checks expect more. */
async function keepBackups({ shop }: RoundContext): Promise<void> {
  for (const { service } of shop.stores)
    await shop.run('service', 'update', ...detached, '--label-add=skep.backup.keep=100', service)
  await Promise.all(shop.stores.map((store) => awaitScheduledBackup(shop, store)))
  for (const store of shop.stores) await backUp(shop, store)
  for (const store of shop.stores) store.snapshots.clear()
}

const steps: Readonly<Record<string, Action>> = {
  upgrade: {
    run: async (context) => {
      await keepBackups(context)
      await upgrade(context, current)
    },
  },
  rollback: { run: (context) => upgrade(context, '--rollback') },
  // A round starts with a backup of each volume, so the release has made these backups.
  'upgrade-and-restore': {
    setsDataAside: true,
    run: async (context) => {
      await upgrade(context, current)
      for (const store of context.shop.stores) await restore(context.shop, store)
    },
  },
  'broken-commit': actions['broken-commit'],
  update: actions.update,
}

for (const commit of upgradableReleases) {
  await t.test(`a site of ${commit} survives an upgrade, a rollback and a restore`, async (t) => {
    release = commit
    process.env['AGENT_BIN'] = await releasedExecutable(commit)
    const plans = Object.entries(steps).map(([kind, action], index) => {
      return { seed: 1, round: index + 1, kind, action, choice: 0 }
    })
    const report = await runChaos({
      // The releases cannot join through NAT, and take both the neighbor's subnet and port 53.
      scenario: shopScenarioIn(['nat-worker', 'offline-node']),
      nextPlan: ({ rounds, failures }) => (failures.length > 0 ? undefined : plans[rounds]),
      print: (text) => t.comment(text),
    })
    t.comment(report.format())
    t.same(report.failures.map(formatFailure), [])
    t.equal(report.recoveries.length, plans.length, 'all checks passed after every step')
  })
}
