// A one-off job runs one command with the settings of another service (core/spec/one-off.ts). It has
// the label of that service's stack, but belongs to no revision. Its task is never started twice, is
// not recorded as a user of its volumes, and is reported only to the client that created the job.

import type { Labels } from './meta.ts'

/** The service label that marks a one-off job. Its value is the name of the copied service. */
export const oneOffLabel = 'io.skep.run'

export function isOneOff(labels: Labels = {}): boolean {
  return Boolean(labels[oneOffLabel])
}
