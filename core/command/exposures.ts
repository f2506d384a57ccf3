// Adds the warnings about exposures to the commands that users send. The steps of a stack do not pass
// through here, because their plan has these warnings for all services together.

import { type Exposure, exposuresOf, exposureWarnings } from '../control/exposures.ts'
import type { Draft } from '../store/draft.ts'
import type { Command, CommandAnswer } from './command.ts'
import type { CommandContext } from './context.ts'

type Exposing = Extract<Command, { type: 'service.create' | 'service.update' | 'host-labels.set' }>
type Handler<Given> = (draft: Draft, command: Given, context: CommandContext) => CommandAnswer

/** Enabling a proxy's labels can affect every service, but the length of an answer is limited. */
const warningsMax = 20

export function withExposureWarnings<Given extends Exposing>(run: Handler<Given>): Handler<Given> {
  return (draft, command, context) => {
    const find = (id: string): readonly Exposure[] => {
      const services =
        command.type === 'host-labels.set' ? draft.servicesWithHosts() : [draft.get('service', id)]
      const specs = services.flatMap((service) => service?.spec ?? [])
      return exposuresOf(draft, specs)
    }
    const before = find(command.type === 'service.update' ? command.id : '')
    const answer = run(draft, command, context)
    const added = exposureWarnings(before, find(answer.id)).slice(0, warningsMax)
    return { ...answer, warnings: [...answer.warnings, ...added] }
  }
}
