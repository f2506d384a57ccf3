// Adds registry credentials to tasks as the tasks are sent to their nodes. A service's own
// credentials take precedence. The cluster-wide credentials are not copied into stored tasks, so a
// change of those credentials updates only one object.

import type { Login } from '../object/login.ts'
import type { Task } from '../object/task.ts'
import { parseImage } from '../spec/image.ts'
import { hasLogin } from '../spec/registry-login.ts'
import type { Applied } from '../store/change.ts'
import type { View } from '../store/view.ts'

/**
 * Returns the task with the cluster's credentials for its registry added, if the task needs them.
 */
export function withLogin(view: View, task: Task): Task {
  if (view.count('login') === 0) return task
  const login = view.get('login', registryFor(task) ?? '')
  return login === undefined ? task : { ...task, registryAuth: login.auth, hasClusterLogin: true }
}

/**
 * Returns the tasks whose registry credentials were changed or removed. Stopped tasks are included,
 * because nodes also keep stopped tasks together with their credentials.
 */
export function tasksOfLogins(view: View, applied: readonly Applied[]): readonly Task[] {
  const changed = new Set<string>()
  for (const { before, after } of applied) {
    const login: Login | undefined = [after, before].find((each) => each?.kind === 'login')
    if (login !== undefined) changed.add(login.registry)
  }
  if (changed.size === 0) return []
  return view.all('task').filter((task) => changed.has(registryFor(task) ?? ''))
}

/**
 * Returns the registry whose cluster-wide credentials the task uses, or undefined if the task has
 * its own credentials.
 */
function registryFor(task: Task): string | undefined {
  return hasLogin(task.registryAuth) ? undefined : registryOf(task)
}

export function registryOf({ spec }: Task): string | undefined {
  return parseImage(spec.container.image)?.domain.toLowerCase()
}
