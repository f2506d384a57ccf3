// The table of the site test's actions. An action is a fault together with the operator's repair, or
// an ordinary operation. Every action starts with current copies and a new backup of each volume.

import { faults } from '../faults.ts'
import { insist, pick } from '../site.ts'
import {
  breakTraffic,
  killAgents,
  restartAgents,
  restartServices,
  upgradeAgents,
} from './agent-faults.ts'
import { hangTarget, runSecondCluster, stepClock, unmountTarget } from './backup-faults.ts'
import type { Action, RoundContext } from './context.ts'
import { killDisk, loseNode, replaceDirectory, unplugDisk, wipeData } from './data-faults.ts'
import {
  advanceImage,
  commitDefect,
  commitReadme,
  deployAgain,
  failOffline,
  failWithNewLeader,
  protectByHand,
  renameDatabase,
  rollBack,
} from './deployments.ts'
import {
  bootLate,
  breakDisk,
  dropOut,
  hangBindMount,
  resetNat,
  stallManager,
  stallWorker,
} from './local-faults.ts'
import {
  changeBeforeLoss,
  changeTarget,
  changeVolumes,
  drainHolder,
  restartContainer,
  restoreBeforePowerCut,
  stopPrimary,
  undoRestore,
} from './planned-changes.ts'
import { renameProject } from './renamed-project.ts'
import { restore } from './saved-data.ts'

export const actions = {
  'unplugged-disk': { run: unplugDisk },
  'dead-disk': { run: killDisk, setsDataAside: true },
  'replaced-directory': {
    run: (context) => replaceDirectory(context, 'restore'),
    setsDataAside: true,
  },
  'accepted-directory': {
    run: (context) => replaceDirectory(context, 'accept'),
    setsDataAside: true,
  },
  wipe: { run: wipeData, setsDataAside: true, keepsConnections: true },
  'lost-node': { run: loseNode, setsDataAside: true },
  reboot: { run: (context) => interrupt(context, 'reboot') },
  'power-cut': { run: (context) => interrupt(context, 'power-cut') },
  'site-power-cut': { run: (context) => interrupt(context, 'site-power-cut') },
  'agent-restart': { run: restartAgents, keepsConnections: true },
  'service-restart': { run: restartServices, keepsConnections: true },
  'agent-kill': { run: killAgents, keepsConnections: true },
  upgrade: { run: upgradeAgents, keepsConnections: true },
  'traffic-kill': { run: (context) => breakTraffic(context, 'KILL'), keepsConnections: true },
  'traffic-freeze': { run: (context) => breakTraffic(context, 'STOP'), keepsConnections: true },
  'second-cluster': { run: runSecondCluster, keepsConnections: true },
  'wrong-clock': { run: stepClock, keepsConnections: true },
  'unmounted-target': { run: unmountTarget, keepsConnections: true },
  'hung-target': { run: hangTarget, keepsConnections: true },
  'hung-bind-mount': { run: hangBindMount, keepsConnections: true },
  'manager-disk-stall': { run: stallManager, keepsConnections: true },
  'worker-disk-stall': { run: stallWorker, keepsConnections: true },
  'read-only-disk': { run: breakDisk },
  dropout: { run: dropOut },
  'nat-reset': { run: resetNat },
  'late-node': { run: bootLate },
  'deploy-again': { run: deployAgain, keepsConnections: true },
  'unrelated-commit': { run: commitReadme, keepsConnections: true },
  rename: { run: renameDatabase },
  'broken-commit': { run: ({ shop }) => commitDefect(shop, 'crash') },
  'unhealthy-commit': { run: ({ shop }) => commitDefect(shop, 'unhealthy') },
  'broken-offline': { run: failOffline },
  'broken-new-leader': { run: failWithNewLeader },
  'manual-protection': { run: protectByHand },
  rollback: { run: rollBack },
  'new-image': { run: advanceImage },
  'other-volumes': { run: changeVolumes },
  'added-volume': { run: (context) => changeBeforeLoss(context, 'add'), setsDataAside: true },
  'renamed-volume': { run: (context) => changeBeforeLoss(context, 'rename'), setsDataAside: true },
  'removed-volume': { run: (context) => changeBeforeLoss(context, 'remove'), setsDataAside: true },
  'one-off-job': { run: (context) => changeBeforeLoss(context, 'job'), setsDataAside: true },
  'short-drain': { run: drainHolder },
  'renamed-project': { run: renameProject, keepsConnections: true },
  'docker-restart': { run: restartContainer },
  'changed-target': { run: changeTarget, keepsConnections: true },
  'restore-power-cut': { run: restoreBeforePowerCut, setsDataAside: true },
  'undone-restore': { run: undoRestore, setsDataAside: true },
  'clean-stop': { run: stopPrimary, setsDataAside: true },
  update: { run: ({ shop }) => shop.deploy({ version: shop.edition.version + 1 }) },
  move: {
    run: async ({ shop }) => {
      for (const store of shop.stores) {
        await shop.move(store, shop.otherWorker(await shop.primaryOf(store)))
      }
      // The next deployment must not send the tasks back.
      await shop.deploy({})
    },
  },
  restore: {
    setsDataAside: true,
    run: async ({ shop, choice }) => {
      await shop.move(shop.db, pick(shop.workers, choice))
      await shop.db.query('DELETE FROM orders')
      await restore(shop, shop.db)
    },
  },
  prune: {
    keepsConnections: true,
    run: async ({ shop }) => {
      await shop.deploy({ hasUploads: false })
      await shop.until('unused volume', async () => {
        const all = await shop.volumes()
        return all.every(({ Name, State }) => Name !== shop.uploads.volume || State !== 'used')
      })
      await shop.run('volume', 'prune', '--all', '--force')
      await shop.deploy({ hasUploads: true })
    },
  },
} satisfies Readonly<Record<string, Action>>

export type ActionKind = keyof typeof actions

/** No data is missing after these faults, so every task must return without a volume command. */
async function interrupt(
  { shop, choice }: RoundContext,
  kind: 'reboot' | 'power-cut' | 'site-power-cut',
): Promise<void> {
  const victim = await shop.primaryOf(shop.db)
  const repair = await faults[kind].inject({ site: shop.site, victim, choice })
  if (kind !== 'site-power-cut') await shop.awaitProblem(new RegExp(victim.name))
  await repair()
  if (kind !== 'site-power-cut') return
  await shop.awaitProblem(/locked/)
  await insist(shop.manager, ['swarm', 'unlock'], `${shop.unlockKey}\n`)
}
