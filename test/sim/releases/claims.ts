// Asks Skep what its commands would show, and returns that as plain data for the oracle.

import { present } from '../../../core/base/assert.ts'
import { formatHistory } from '../../../core/stack/history-json.ts'
import { conditionsOf } from '../../../core/status/conditions.ts'
import { formatFleet } from '../../../core/status/fleet-json.ts'
import { contentOf } from '../../../core/store/stack-history.ts'
import { stack } from '../../core/stack/support/site.ts'
import type { Claims } from './evidence.ts'
import type { World } from './world.ts'

export function claimsOf(world: World): Claims {
  const { history, nowMs, plan, versions } = world
  const { view } = world.cluster
  const { Rollout } = formatHistory(view, history, { shown: (text) => text, hasAuthors: false })
  const { conditions, transitions = [] } = conditionsOf(view, { nowMs })
  const all = [...conditions, ...transitions].flatMap((each) => [each, ...each.follows])
  const revisions = history.revisions.map((each) => {
    const images = contentOf(view, each).services.map(({ spec }) => spec.task.container.image)
    const own = images.map((image) => present(versions.get(image), image))
    return [
      each.number,
      { state: each.verdict, failure: each.failure ?? '', versions: own },
    ] as const
  })
  const replicas = plan.parts.flatMap(({ key }) => {
    const { mode } = world.service(key).spec
    return mode.type === 'replicated' ? [[key, mode.replicas] as const] : []
  })
  return {
    intent: Rollout.Kind,
    isWatching: Rollout.State === 'watching',
    failure: Rollout.Failure,
    current: history.current,
    base: history.pilot?.base,
    revisions: new Map(revisions),
    replicas: new Map(replicas),
    problems: all.filter(({ kind }) => kind !== 'stack').map(({ message }) => message),
    status: all.map(({ message }) => message).join('\n'),
    boxes: (plan.isFleet ? formatFleet(view, stack, nowMs).Nodes : []).map(
      ({ ID, State, Revision, Message }) => ({
        name: ID,
        state: State,
        revision: Revision,
        message: Message,
      }),
    ),
  }
}
