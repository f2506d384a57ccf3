// Warns about the exposures of a whole plan, so that a preview shows them before anything changes.

import { exposuresOf, exposureWarnings } from '../control/exposures.ts'
import { effectiveLabels } from '../spec/protections.ts'
import type { View } from '../store/view.ts'
import type { StackPlan } from './steps.ts'

export function plannedExposureWarnings(view: View, { steps }: StackPlan): readonly string[] {
  const services = steps.filter((step) => step.type === 'service')
  const running = services.flatMap(({ before }) => before?.stored ?? [])
  const planned = services.map(({ wanted: { spec } }) => ({
    ...spec,
    labels: effectiveLabels(spec),
  }))
  const networks = steps.flatMap((step) => (step.type === 'network' ? step.spec : []))
  return exposureWarnings(exposuresOf(view, running), exposuresOf(view, planned, networks))
}
