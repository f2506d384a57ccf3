// Connects a manager to the scheduled backups of the cluster state (agent/volume/cluster). That code
// is loaded only if the cluster has a schedule.

import type { Manager } from '../manager/manager.ts'
import type { StateBackups, StateBackupsOptions } from '../volume/cluster/state-backups.ts'
import { type BackupParts, makeBackup } from './backup.ts'
import type { NodeOptions } from './node-options.ts'

export interface StateBackupHost {
  /** Must be called whenever the cluster state may have changed. */
  readonly follow: () => void
  /** Makes a backup now, and returns its ID. */
  readonly run: () => Promise<string>
}

interface Parts extends Pick<StateBackupsOptions, 'nodeId' | 'directories' | 'signal'> {
  readonly manager: () => Manager | undefined
  /** Throws if this node is not an unlocked manager. */
  readonly openedManager: () => Manager
  readonly copyState: () => BackupParts
}

export function createStateBackupHost(
  { clock, log, onFatal }: NodeOptions,
  { manager, openedManager, copyState, ...parts }: Parts,
): StateBackupHost {
  let loading: Promise<StateBackups> | undefined
  let isFollowing = false
  const load = (): Promise<StateBackups> => {
    loading ??= import('../volume/cluster/state-backups.ts').then(
      ({ StateBackups }) =>
        new StateBackups({
          ...parts,
          leaderClient: () => openedManager().leaderClient,
          isLeader: () => manager()?.machine.isReady === true,
          makeFile: (key) => makeBackup(copyState(), key),
          clock,
          log,
        }),
    )
    return loading
  }
  const isScheduled = (): boolean => {
    isFollowing = manager()?.machine.view.cluster()?.stateBackup !== undefined
    return isFollowing
  }
  return {
    follow: () => {
      if (isFollowing || !isScheduled()) return
      load()
        .then((backups) => backups.follow(isScheduled))
        .catch(onFatal)
    },
    run: async () => (await load()).run(),
  }
}
