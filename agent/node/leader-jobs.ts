// The table of the jobs that the leader runs in the background. Each job is an optional feature
// (agent/base/feature.ts), which every manager loads once the cluster state has work for it.

import { contain } from '../../core/base/bugs.ts'
import type { NodeId } from '../../core/base/id.ts'
import { imagePolicyOf } from '../../core/object/image-policy.ts'
import type { ObjectKind } from '../../core/object/object.ts'
import type { Service } from '../../core/object/service.ts'
import type { Stack } from '../../core/object/stack.ts'
import type { Applied } from '../../core/store/change.ts'
import type { View } from '../../core/store/view.ts'
import { Feature, type FeatureScope } from '../base/feature.ts'
import type { ImageChecks } from '../image-updates/checks.ts'
import type { Manager } from '../manager/manager.ts'
import type { SourceRunner } from '../stack-source/source-runner.ts'
import type { StateBackups, StateBackupsOptions } from '../volume/cluster/state-backups.ts'
import { type BackupParts, makeBackup } from './backup.ts'
import type { NodeOptions } from './node-options.ts'
import type { SwarmWatch } from './swarm-watch.ts'

export interface LeaderJobs {
  readonly sources: Pick<Feature<SourceRunner>, 'load'>
  readonly stateBackups: Pick<Feature<StateBackups>, 'load'>
  /** Must be called when the manager has opened, and with each batch of committed changes. */
  readonly follow: (applied?: readonly Applied[]) => void
}

export interface LeaderJobParts extends Pick<StateBackupsOptions, 'directories'> {
  readonly nodeId: NodeId
  readonly manager: () => Manager | undefined
  /** Throws if this node is not an unlocked manager. */
  readonly openedManager: () => Manager
  readonly copyState: () => BackupParts
  /** Closes all jobs. */
  readonly signal: AbortSignal
}

interface LeaderJob<T> {
  readonly subject: string
  /** The job is woken when an object of this kind is written, and `hasWork` returns true. */
  readonly kind: ObjectKind
  readonly hasWork: (view: View) => boolean
  readonly open: (scope: FeatureScope) => Promise<T>
}

export function createLeaderJobs(options: NodeOptions, parts: LeaderJobParts): LeaderJobs {
  const { clock, bugs, log, registries, serveScoped, dockerSocket } = options
  const { nodeId, manager, openedManager, directories } = parts
  const common = {
    nodeId,
    leaderClient: () => openedManager().leaderClient,
    isLeader: () => manager()?.machine.isReady === true,
    bugs,
    log,
  }
  let wasLeader = false
  const followers: LeaderJobs['follow'][] = []
  const add = <T extends { wake(): unknown }>(job: LeaderJob<T>): Feature<T> => {
    const { subject, kind, hasWork, open } = job
    const feature = new Feature<T>({ subject, clock, bugs, open, resume: (each) => each.wake() })
    parts.signal.addEventListener('abort', () => void feature.close())
    followers.push((applied) => {
      const view = manager()?.machine.view
      if (view === undefined || applied?.some(({ after }) => after?.kind === kind) === false) return
      // If the question throws, the job is loaded so that it can contain the bug for one object.
      if (contain(bugs, subject, () => hasWork(view)) !== false) feature.tell((each) => each.wake())
    })
    return feature
  }
  const stacksOf = (view: View | undefined): readonly Stack[] =>
    (view?.all('stack') ?? []).filter(({ source }) => source !== undefined)
  const sources = add<SourceRunner>({
    subject: 'the deployments from git',
    kind: 'stack',
    hasWork: (view) => stacksOf(view).length > 0,
    open: async (scope) => {
      const { SourceRunner } = await import('../stack-source/source-runner.ts')
      const stacks = (): readonly Stack[] => stacksOf(manager()?.machine.view)
      return new SourceRunner({ ...common, ...scope, stacks, serveScoped })
    },
  })
  const isScheduled = (): boolean => manager()?.machine.view.cluster()?.stateBackup !== undefined
  const stateBackups = add<StateBackups>({
    subject: 'the backups of the cluster state',
    kind: 'cluster',
    hasWork: isScheduled,
    open: async (scope) => {
      const { StateBackups } = await import('../volume/cluster/state-backups.ts')
      const makeFile = (key: Uint8Array): Uint8Array => makeBackup(parts.copyState(), key)
      const cacheDirectory = `${options.stateDirectory}/worker/backup-cache`
      return new StateBackups({
        ...common,
        ...scope,
        isScheduled,
        makeFile,
        directories,
        cacheDirectory,
      })
    },
  })
  add<ImageChecks>({
    subject: 'the automatic image updates',
    kind: 'service',
    hasWork: (view) =>
      view.all('service').some(({ spec }) => imagePolicyOf(spec.labels) !== undefined),
    open: async (scope) => {
      const { ImageChecks } = await import('../image-updates/checks.ts')
      const { manifests } = options.images
      return new ImageChecks({ ...common, ...scope, manager, registries, manifests })
    },
  })
  const held = (): readonly Service[] =>
    (manager()?.machine.view.all('service') ?? []).filter(
      ({ swarmHold }) => swarmHold !== undefined,
    )
  add<SwarmWatch>({
    subject: 'the start of imported services',
    kind: 'service',
    hasWork: () => held().length > 0,
    open: async (scope) => {
      const { SwarmWatch } = await import('./swarm-watch.ts')
      const { isEarlyRun } = await import('../../core/control/restart.ts')
      return new SwarmWatch({
        ...scope,
        dockerSocket,
        held,
        isEarly: (service) => {
          const view = manager()?.machine.view
          return view !== undefined && isEarlyRun(view, service)
        },
        submit: (command) => common.leaderClient().submit(command),
        log,
      })
    },
  })
  return {
    sources,
    stateBackups,
    follow: (applied) => {
      // A new leader starts all work immediately, so that the trial of an upgrade exercises it.
      const isNewLeader = !wasLeader && common.isLeader()
      wasLeader = common.isLeader()
      for (const follow of followers) follow(isNewLeader ? undefined : applied)
    },
  }
}
