// Provides a copy of the cluster state, on which a client's commands can be tried with its rights.

import { CodedError } from '../../../core/base/error.ts'
import { seededRandom } from '../../../core/base/random.ts'
import type { Actor } from '../../../core/command/access/authored.ts'
import type { CommandContext } from '../../../core/command/context.ts'
import { objectKinds } from '../../../core/object/object.ts'
import { Store } from '../../../core/store/store.ts'
import { systemClock } from '../../base/clock.ts'
import { zoneOffset } from '../../base/time-zones.ts'
import { withoutOtherServices } from '../access/stack-backend.ts'
import { type ClusterRequestContext, stackOf, unscoped } from '../cluster-context.ts'

export interface Stage {
  /** Holds the whole cluster, even if the client may see only one stack. */
  readonly store: Store
  readonly context: CommandContext & { readonly actor: Actor }
  /** Runs a command, and hides the services of other stacks in its warnings and its refusal. */
  readonly run: (command: () => readonly string[]) => readonly string[]
}

export function openRehearsal(call: ClusterRequestContext): Stage {
  const { backend, access } = unscoped(call.api)
  const { view } = backend.stale()
  const store = new Store(zoneOffset)
  store.restore(
    0,
    objectKinds.flatMap((kind) => (kind === 'audit' ? [] : view.all(kind))),
  )
  const stack = stackOf(call)
  const shown = (text: string): string =>
    stack === undefined ? text : withoutOtherServices(view, stack, text)
  return {
    store,
    context: {
      actor: {
        rights: access?.rights ?? { role: 'admin' },
        origin: { authorId: '', who: '', from: '' },
      },
      random: seededRandom(systemClock.randomBytes(16)),
      hasQuorumWithout: () => false,
      ...backend.voting(),
    },
    run: (command) => {
      try {
        return command().map(shown)
      } catch (error) {
        throw error instanceof CodedError ? new CodedError(error.code, shown(error.message)) : error
      }
    },
  }
}
