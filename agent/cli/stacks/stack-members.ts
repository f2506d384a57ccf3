// Reads the services that a command of the form `STACK [SERVICE...]` acts on.

import type { ServiceSpec } from '../../../core/object/service.ts'
import { parseServiceSpec } from '../../../core/spec/service-json.ts'
import type { ApiClient } from '../api.ts'
import type { ServiceJson } from '../api-json.ts'
import { type CommandContext, exitError } from '../command.ts'
import { fullName } from './project-names.ts'
import { checkStackName, stackServices } from './stack-list.ts'

export interface StackMember {
  readonly service: ServiceJson
  readonly spec: ServiceSpec
}

export interface Selection {
  readonly stack: string
  readonly all: readonly StackMember[]
  /** The services that the arguments name, or else all services. */
  readonly chosen: readonly StackMember[]
}

export async function readMembers(api: ApiClient, stack: string): Promise<readonly StackMember[]> {
  const services = await stackServices(api, stack)
  return services.map((service) => ({ service, spec: parseServiceSpec(service.Spec) }))
}

/** Throws if the stack or one of the services does not exist. */
export async function selectMembers({ api, args }: CommandContext): Promise<Selection> {
  const [stack = '', ...keys] = args
  checkStackName(stack)
  const all = await readMembers(api, stack)
  if (all.length === 0) {
    throw exitError(
      `${stack} is neither a deployed stack nor a deployed service of the project in this directory; "agent stack ls" lists the stacks`,
      1,
    )
  }
  const names = all.map(({ spec }) => spec.name).toSorted()
  const wanted = keys.map((key) => {
    const name = fullName(stack, key, names)
    if (name !== undefined) return name
    throw exitError(
      `stack ${stack} has no service ${key}; "agent stack services ${stack}" lists its services`,
      1,
    )
  })
  const chosen = all.filter(({ spec }) => keys.length === 0 || wanted.includes(spec.name))
  return { stack, all, chosen }
}
