// Rejects flags that the daemon does not support because it is older than the CLI.

import { compareVersions } from '../base/api-version.ts'
import type { ApiClient } from './api.ts'
import { exitError } from './command.ts'
import type { FlagValues } from './flags/flags.ts'

/** Every daemon supports this API version, so flags that need no newer version are not checked. */
const versionAlways = '1.25'

/** Throws if a flag on the command line requires a newer API version than the daemon has. */
export async function checkFlagVersions(api: ApiClient, flags: FlagValues): Promise<void> {
  const errors: string[] = []
  for (const flag of flags.given()) {
    const { since } = flag
    if (since === undefined || compareVersions(since, versionAlways) <= 0) continue
    const version = await api.version()
    if (compareVersions(since, version) > 0) {
      errors.push(
        `"--${flag.name}" requires API version ${since}, but the Skep agent API version is ${version}`,
      )
    }
  }
  if (errors.length > 0) throw exitError(errors.join('\n'), 1)
}
