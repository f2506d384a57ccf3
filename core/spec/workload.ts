// Measures the work that services cause on a manager. A short request can cause a lot of work, because each
// replica gets a copy of its spec, and each mount or port is compared with those of the cluster. The limits
// apply to the sum of one request, which is either a service or a stack.

import { CodedError } from '../base/error.ts'
import { limits } from '../base/limits.ts'
import { countValues, estimateSize } from '../base/size.ts'
import { knownDependencies } from '../object/dependency.ts'
import type { ServiceSpec } from '../object/service.ts'
import { countTemplateSteps } from '../template/expand.ts'
import { portsOf } from './bound-ports.ts'

interface Measure {
  readonly unit: string
  readonly max: number
  /** True if the amount is multiplied by the number of replicas. */
  readonly isPerTask: boolean
  readonly of: (spec: ServiceSpec) => number
}

const measures: readonly Measure[] = [
  { unit: 'tasks', max: limits.replicasMax, isPerTask: true, of: () => 1 },
  {
    unit: 'bytes of settings',
    max: limits.workloadBytesMax,
    isPerTask: true,
    of: ({ task, labels }) => estimateSize([task, labels]),
  },
  {
    unit: 'values',
    max: limits.workloadValuesMax,
    isPerTask: true,
    of: (spec) => countValues([spec.task, spec.labels, portsOf(spec)]),
  },
  {
    unit: 'mounts',
    max: limits.workloadAttachmentsMax,
    isPerTask: true,
    of: ({ task }) => task.container.mounts?.length ?? 0,
  },
  {
    unit: 'network attachments',
    max: limits.workloadAttachmentsMax,
    isPerTask: true,
    of: ({ task }) => task.networks.length,
  },
  {
    unit: 'template steps',
    max: limits.workloadTemplateStepsMax,
    isPerTask: true,
    of: countTemplateSteps,
  },
  {
    unit: 'values besides variables',
    max: limits.workloadSettingsMax,
    isPerTask: false,
    of: ({ task, labels }) => countValues([task, labels]) - (task.container.env?.length ?? 0),
  },
  {
    unit: 'virtual IPs',
    max: limits.workloadNetworksMax,
    isPerTask: false,
    of: ({ task }) => task.networks.length,
  },
  { unit: 'ports', max: limits.listItemsMax, isPerTask: false, of: (spec) => portsOf(spec).length },
  {
    unit: 'words in labels, constraints and hosts',
    max: limits.workloadWordsMax,
    isPerTask: false,
    of: countWords,
  },
  {
    unit: 'dependencies',
    max: limits.listItemsMax,
    isPerTask: false,
    of: ({ labels }) => knownDependencies(labels).length,
  },
]

/**
 * Returns a function that adds a valid spec to the totals of a service or a stack, and throws `too-large`
 * as soon as a total is over its limit.
 */
export function createWorkloadCheck(kind: 'service' | 'stack'): (spec: ServiceSpec) => void {
  const totals = new Map<Measure, number>()
  return (spec) => {
    for (const measure of measures) {
      const total = (totals.get(measure) ?? 0) + amountOf(measure, spec)
      totals.set(measure, total)
      if (total <= measure.max) continue
      const { unit, max, isPerTask } = measure
      const subject = `service ${spec.name} ${kind === 'stack' ? 'brings the stack to' : 'has'}`
      const remedy = `${isPerTask ? 'use fewer replicas, or ' : ''}split the ${kind}`
      const text = `${subject} ${total} ${unit}${isPerTask ? ', counting every replica' : ''}, but the limit is ${max}: ${remedy}`
      throw new CodedError('too-large', text)
    }
  }
}

/** Returns the largest fraction of a limit that the service uses. */
export function workloadShareOf(spec: ServiceSpec): number {
  return Math.max(...measures.map((measure) => amountOf(measure, spec) / measure.max))
}

function amountOf({ of, isPerTask }: Measure, spec: ServiceSpec): number {
  return of(spec) * (isPerTask ? Math.max(1, taskCountOf(spec)) : 1)
}

/** Counts the items of the texts that Skep takes apart. A long word counts once for every 32 characters. */
function countWords({ labels, task: { container, placement } }: ServiceSpec): number {
  const { mounts = [], hosts = [] } = container
  const values = [labels, container.labels, ...mounts.map(({ volume }) => volume?.labels)]
    .flatMap((each) => Object.entries(each ?? {}))
    .flatMap(([label, value]) => (/^((io\.)?skep\.|traefik\.|caddy)/i.test(label) ? value : []))
  const count = (text: string): number => text.match(/[^\s,]{1,32}/g)?.length ?? 1
  return [...values, ...hosts, ...(placement?.constraints ?? [])].reduce(
    (sum, text) => sum + count(text),
    0,
  )
}

/** A global service counts once, because no request chooses the number of nodes. */
export function taskCountOf({ mode }: ServiceSpec): number {
  if (mode.type === 'replicated-job') return Math.min(mode.maxConcurrent, mode.totalCompletions)
  return mode.type === 'replicated' ? mode.replicas : 1
}
