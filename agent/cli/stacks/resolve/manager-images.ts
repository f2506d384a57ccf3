// Looks up the images of a stack on the manager, and checks whether the client may push new ones.

import { CodedError } from '../../../../core/base/error.ts'
import { builtImageName } from '../../../../core/compose/service/build.ts'
import { type ApiClient, formatFilters, isForbidden } from '../../api.ts'
import { type CommandContext, exitError, unlessFailing } from '../../command.ts'
import { withDefaultTag } from '../../images/image-names.ts'
import type { InspectedJson } from '../../images/push.ts'

export async function findImage(api: ApiClient, image: string): Promise<InspectedJson | undefined> {
  try {
    return await api.get<InspectedJson>(`/images/${encodeURI(withDefaultTag(image))}/json`)
  } catch (error) {
    // A read key may not ask, and a manager whose engine is down can still deploy.
    if (error instanceof CodedError && error.detail['status'] !== undefined) return undefined
    throw error
  }
}

export async function isFollowed({ io }: CommandContext): Promise<boolean> {
  return (await io.localFiles()).isRepository
}

/** Returns the reason why the client may not push images to the manager. */
export async function pushObstacle(context: CommandContext): Promise<string | undefined> {
  if (await isFollowed(context)) return 'a followed stack cannot push images'
  try {
    // Only an administrator may list images. The filter keeps the response empty.
    const filters = formatFilters({ reference: ['localhost/none'] })
    await context.api.get('/images/json', { query: { filters } })
    return undefined
  } catch (error) {
    if (!isForbidden(error)) throw error
    return 'only an access key with the role admin may push images'
  }
}

export async function checkMayPush(
  context: CommandContext,
  result: string,
  remedy = '',
): Promise<void> {
  const obstacle = await pushObstacle(context)
  if (obstacle !== undefined) throw exitError(`${result}, because ${obstacle}${remedy}`, 1)
}

/** Returns the name under which a build waits for the next deployment. */
export function pendingImageName(stack: string, key: string): string {
  return `${builtImageName(stack, key)}:next`
}

/** Removes names, so that a later deployment does not undo a newer build or a rollback. */
export async function forgetPendingImages(api: ApiClient, names: readonly string[]): Promise<void> {
  for (const name of names) {
    // The deployment has succeeded, even if its author may not remove the name.
    await unlessFailing(api.delete(`/images/${name}`))
  }
}
