// Provides the backend for the role `deploy`, which shows one stack and the nodes.

import { CodedError } from '../../../core/base/error.ts'
import { emptyOverlay } from '../../../core/dispatch/overlay.ts'
import { belongsTo } from '../../../core/object/stack.ts'
import type { View } from '../../../core/store/view.ts'
import type { ControlApi } from '../backend.ts'
import { withOverrides } from './authored.ts'
import { stackView } from './stack-view.ts'

export function stackBackend(backend: ControlApi, stack: string): ControlApi {
  const masked = (text: string): string => withoutOtherServices(backend.stale().view, stack, text)
  return withOverrides(backend, {
    read: async () => stackView(await backend.read(), stack),
    stale: () => {
      const { view, ageMs } = backend.stale()
      return { view: stackView(view, stack), ageMs }
    },
    submit: async (command) => {
      const answer = await backend.submit(command).catch((error: unknown) => {
        if (!(error instanceof CodedError)) throw error
        throw new CodedError(error.code, masked(error.message), { detail: error.detail })
      })
      return { ...answer, warnings: answer.warnings.map(masked) }
    },
    stackIdentity: async (name) => {
      if (name === stack) return backend.stackIdentity(name)
      const text = `stack ${stack} cannot use the age recipient of another stack: encrypt the file for stack ${stack}`
      throw new CodedError('forbidden', text)
    },
    // These members would name the services, host names, ports and files of others.
    overlay: () => emptyOverlay,
    namesWithoutKey: () => [],
    kernelLacks: () => [],
    damages: () => [],
  })
}

/** Hides the names and IDs of other stacks' services in a message such as "in use by service web". */
export function withoutOtherServices(view: View, stack: string, text: string): string {
  const isHidden = (word: string): boolean => {
    const service = view.named('service', word) ?? view.get('service', word)
    return service !== undefined && !belongsTo(service.spec, stack)
  }
  return text.replace(/(?<=\b(?:by|for) (?:the following )?services?:? ).*/, (rest) =>
    rest.replace(/[\w-]+/g, (word) => (isHidden(word) ? '<hidden>' : word)),
  )
}
