// Decides which actions and screens a user's role allows, and how an action is undone. The effect of
// an action comes from the cluster (Preview in details.ts).

import type { ServiceRow } from '../../../core/status/overview.ts'
import type { Action, User } from './protocol.ts'
import { findNode, findService } from './status.ts'
import { fetchedValue, type View } from './view.ts'

/** The lowest role for each action, as in agent/api/routes.ts. */
const roles: Readonly<Record<Action['type'], 'deploy' | 'admin'>> = {
  scale: 'deploy',
  restart: 'deploy',
  rollback: 'deploy',
  'rollback-stack': 'deploy',
  stop: 'deploy',
  start: 'deploy',
  promote: 'deploy',
  drain: 'admin',
  activate: 'admin',
  backup: 'admin',
  verify: 'admin',
}

/** An agent that is too old to report the role is treated like the local socket. */
export function roleOf({ hello }: View['known']): User['Role'] {
  return hello?.user?.Role ?? 'admin'
}

/** The role `deploy` sees only its own stack, so the object of the action need not be checked. */
export function mayRun(
  { known, overview }: Pick<View, 'known' | 'overview'>,
  type: Action['type'],
): boolean {
  return overview.Cluster.Scope === 'cluster' && ['admin', roles[type]].includes(roleOf(known))
}

/** Returns the action that restores the present state after `action`, if there is one. */
export function undoOf(
  action: Action,
  { statuses, local }: Pick<View, 'statuses' | 'local'>,
): Action | undefined {
  switch (action.type) {
    case 'scale': {
      const replicas = findService(statuses, action.service)?.row.Desired
      return replicas === undefined ? undefined : { ...action, replicas }
    }
    case 'rollback':
      // The reverse of a rollback from a failed version would deploy that version again.
      return findService(statuses, action.service)?.row.Update?.State === 'paused'
        ? undefined
        : action
    case 'rollback-stack': {
      // The reverse command would give the pilot's revision to all nodes.
      if (action.isPilot) return undefined
      const current = fetchedValue(local.revisions)?.revisions.find(({ isCurrent }) => isCurrent)
      const isOther = current !== undefined && current.number !== action.revision
      return isOther && current.state !== 'failed'
        ? { ...action, revision: current.number }
        : undefined
    }
    case 'drain':
    case 'activate': {
      const now = findNode(statuses, action.node)?.row.Availability
      if (action.type === 'drain')
        return now === 'active' ? { ...action, type: 'activate' } : undefined
      return now === 'drain' ? { ...action, type: 'drain' } : undefined
    }
    case 'stop':
    case 'start':
    case 'promote':
    case 'restart':
    case 'backup':
    case 'verify':
      return undefined
  }
}

/** Returns the label and the action of the button that returns a service to a version that has worked. */
export function rollbackOf({
  Name,
  Stack,
  Rollback,
  PreviousImage,
}: ServiceRow): readonly [string, Action] | undefined {
  if (PreviousImage === undefined || Rollback === 'none') return undefined
  return Rollback === 'stack' && Stack !== undefined
    ? ['Roll back stack', { type: 'rollback-stack', stack: Stack }]
    : ['Roll back', { type: 'rollback', service: Name }]
}
