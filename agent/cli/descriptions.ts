// The paragraphs that --help, the man pages and docs/commands.md print below a command's one-line
// description. Each paragraph says what the command does, what it needs, and whether it loses data.

const init =
  'Creates a new cluster with this machine as its first manager, and prints the command with which other nodes join. Other nodes must be able to reach TCP and UDP port 2377 on this machine.'
const join =
  'Adds this machine to an existing cluster. Run "agent token worker" or "agent token manager" on a manager to get the token. This machine must be able to reach TCP port 2377 on a manager.'
const startsAgent =
  'If the agent is not running, it is installed as a system service and started, which requires root.'
const leave =
  "Stops the tasks on this node and deletes the node's cluster state. Named volumes are kept. Demote a manager before it leaves. Forcing the last manager to leave DELETES ALL SERVICES, SECRETS AND CONFIGS."
const token =
  'Run this command on a manager. Keep the token secret, because anyone who has it can add a node. --rotate invalidates the old token, and does not affect nodes that have already joined.'
const unlock =
  'With autolock enabled, a manager needs the unlock key after every restart. The key is read from the terminal or from standard input.'
const oneOff =
  "The command runs once in a new container on the node of the service's data, with the service's image, variables, secrets, networks and volumes. It receives no requests. The exit status is that of the command, or 125 if the command could not start or was interrupted by the cluster. Ctrl-C ends the command, but a lost connection does not."
const ca =
  'Prints the root certificate with which nodes identify the cluster. --rotate replaces the cluster key. For the root certificate of HTTPS host names, use "agent host ca" instead.'

/**
 * Maps the name of a command to its paragraph. A command has no entry if its one-line description
 * is enough.
 */
export const descriptions: Readonly<Record<string, string>> = {
  audit:
    'Lists the newest 200 changes of each author, oldest first. A record names the changed fields, but contains no values except images. Recording begins with --start, or with the first use of a feature such as a stack or an access key.',
  backup:
    'Saves the cluster state, including services, secrets and configs. Run this command on a manager. The backup contains neither volume data nor images, so back up your volumes separately. It is encrypted with the key in --key-file, or else with the unlock key if autolock is enabled, or else with a new key that is printed once. "ls" lists the scheduled backups, and "inspect" shows their schedule. With --schedule instead of FILE, the leader stores backups in a backup target, encrypted with the key in --key-file or with a new key. Use "agent restore" to restore a backup, and "agent restore --verify" to test one.',
  ca,
  'config create':
    'Stores a file in the cluster, so that services can mount it with --config. The content cannot be changed later. Use a secret for sensitive data.',
  'container prune':
    'Deletes all stopped containers on this node, including the files that they wrote outside of volumes.',
  'container rm':
    'Deletes the containers, including the files that they wrote outside of volumes. --volumes also deletes their anonymous volumes.',
  'container run':
    'Runs a standalone container on this node. The cluster does not move or update such a container. To run an application in the cluster, use "agent service create".',
  cp: 'CONTAINER can be a task on any node, such as web.1, or a service that has one task. A worker reaches only its own tasks.',
  daemon:
    'Runs the agent until it is stopped. You rarely need this command, because "agent init" and "agent join" install a system service that runs it, and they accept the same options.',
  doctor:
    'Checks whether this machine can run the agent and its containers. It changes nothing, and also works when the agent is not running. To check the whole cluster, use "agent status".',
  exec: 'Runs a command in the container of a task, on whichever node the task runs. A worker reaches only its own tasks. Name the task by its ID, or by its service and slot, such as web.1. In the directory of a Compose project, the name of a service in the project is enough.',
  'port-forward':
    'Listens on 127.0.0.1 and forwards each connection to PORT in the container of a task, until you press Ctrl-C. The service needs no published port, and its program may listen on localhost only. With HOST, the first argument is a node, which connects to that name or address, such as a printer on its LAN. LOCAL defaults to PORT, and 0 selects a free port. Run this command on a manager, through ssh://, or with an access key of the role admin.',
  'host ls':
    'Lists the domains that services declare with the label skep.host, and the state of their certificates. Problems and suggested fixes are printed as warnings.',
  'image push':
    'Sends only the layers that the manager lacks. Other nodes fetch the image from the cluster when a task needs it. Unlike "docker push", this command uploads nothing to a registry.',
  init: `${init} ${startsAgent}`,
  join: `${join} ${startsAgent} With --defer, the command returns immediately and the agent keeps trying, also after a reboot. In a chroot, --defer starts nothing and creates no key, so the disk can be cloned.`,
  leave,
  'key create':
    'The key is shown only once, because the cluster stores only its hash. A client uses it through the variable AGENT_KEY and needs to reach only the cluster port of a manager. "agent ca --rotate" revokes all keys.',
  login:
    'Stores the credentials in the cluster, so that every node can pull private images from the registry. Run this command on a manager.',
  logs: "With an argument, prints the logs of a service or task from all nodes. A worker shows only its own tasks. Without an argument, prints the log of this node's agent.",
  'network create':
    'Use --driver overlay for a network that connects services across nodes. The default driver, bridge, creates a network on this node only. With --scope swarm, services can use a bridge network, and their tasks reach only the containers on the same node. With --scope swarm, the driver macvlan gives a service its own address on the LAN.',
  'network rm': 'A network can be removed only if no service, task or container uses it.',
  'node demote':
    'Turns managers into workers. The last manager of a cluster cannot be demoted. Demote a manager before you remove it.',
  'node exec':
    'Runs a command as root on the machine of a node, outside any container, and exits with its status. Without a command, it starts a shell. The node needs no open port and no free disk space, and the cluster needs no quorum. The command gets a terminal if your input and output are one. Run this command on a manager, through ssh://, or with an access key of the role admin.',
  'node promote':
    'Turns workers into managers. The cluster accepts changes only while more than half of its managers are reachable (quorum), so three managers tolerate one failure and five tolerate two.',
  'node readmit':
    'After a restore of the cluster state, "agent status" lists the nodes that joined after the backup while they try to connect. Give the full ID of such a node, and all its labels. Skep never takes labels from the node. A box keeps the containers of its fleets until its next release.',
  'node rm':
    'Removes a node that is down. Run "agent node exec NODE agent leave" first, and demote a manager before that. --force also removes a worker that is still running. Volume data on the node is not moved to another node.',
  'node replace':
    'Skep drains NEW, and restores the latest backups that OLD has made of the volumes of its global services. It then gives NEW the labels of OLD, removes OLD, and starts the tasks. The changes since those backups are lost. If the command is interrupted, run it again.',
  'node update':
    'Changes the labels, role or availability of a node. "drain" moves its tasks to other nodes, "pause" keeps them but assigns no new tasks, and "active" returns the node to service. A task with a named volume moves only if the volume has a copy on another node. Otherwise it stops, and waits until the node is active again.',
  reconnect:
    'Use this command if a node cannot find its managers because their addresses have changed. Give the address of at least one manager as HOST or HOST:PORT, or a current join token. The node keeps its identity, tasks and volumes, and remembers the addresses after a restart. Nodes on the same local network normally find each other without this command. With --proxy, a node that knows the domain of its managers needs no address.',
  recover:
    'Use this command only if half or more of the managers are permanently lost. Run it on one remaining manager, with --dry-run first. Changes that only the lost managers had received ARE LOST. Workers reconnect automatically. The other managers become workers if they return.',
  restore: `Restores a file written by "agent backup". With --target, which names a file with the contents of the target's secret, it restores the scheduled backup with the ID BACKUP, or else the newest one. You need the key of the backup, and a machine that is not part of a cluster. Changes made after the backup are lost, and volume data and images are not restored. The machine on which the backup was made must not run again. ${startsAgent} With --verify, the command only tests the backup and its key, on any machine.`,
  'secret create':
    'Stores sensitive data in the cluster. A service that is given the secret with --secret reads it from /run/secrets/NAME. The content cannot be displayed or changed later. To change a value, create a secret with another name, and use that name instead.',
  'secret rm':
    'Deletes the secrets permanently. A secret can be removed only if no service uses it.',
  'service create':
    "Starts containers from an image and keeps them running across the cluster. Run this command on a manager. It waits until the tasks are running, unless you pass --detach, and exits with status 1 if they keep failing. A task's files are lost when the task is replaced, so keep data in a named volume (--mount).",
  'service ps':
    'Lists the current and recent tasks of the services, with their nodes, states and errors. Use --no-trunc to see complete error messages.',
  'service rm':
    'Stops and removes all tasks of the services, without asking for confirmation. Their logs, anonymous volumes and container files are deleted. Named volumes are kept.',
  'service rollback':
    'Returns a service to the configuration that it had before its last update, even if that configuration has failed. Data in volumes is not rolled back. For a service of a stack, use "agent stack rollback", which skips failed revisions.',
  'service run': `${oneOff} The service need not be running.`,
  'service scale':
    'Sets the number of replicas. Scale a service to 0 to stop it while keeping its configuration and its named volumes.',
  'service update':
    'Changes a service, and replaces its tasks in a rolling update if necessary. Named volumes are kept, but other files in the replaced containers are lost. If a new task fails, the update is paused by default; use --update-failure-action rollback to roll back automatically. Unless you pass --detach, the command waits, and exits with status 1 if the update is paused or rolled back.',
  'stack allow':
    'A grant lets the deploy keys and the repository of a stack use one thing outside the stack, such as a port, a host name or a directory. Without GRANT, the command lists the grants. Removing a grant stops no service.',
  'stack deploy':
    'Creates or updates the services, networks, secrets and configs of a Compose file. Run this command on a manager. Missing images of services with the key build are built first. On a terminal, the command shows the progress for up to a minute. Otherwise, or with --detach, it returns immediately. With --detach=false it waits, and exits with status 1 if an update is paused or rolled back. --prune removes services that are no longer in the file, and keeps their named volumes.',
  'stack exec':
    'Runs the command in the container of a service, on whichever node it runs. As in Compose, the command receives piped input, and gets a pseudo-TTY if you use a terminal.',
  'stack logs':
    'Prints the logs of all services, or of the named ones, ordered by time. With --follow, lines are printed as they arrive. --tail applies to each task.',
  'stack recipient':
    'Encrypt a file with "age -r RECIPIENT", and give its secret the label skep.encrypted=age. A manager then decrypts the file when the stack is deployed. The keys are part of the cluster state, so make a backup after the first use and after --rotate.',
  'stack restart':
    "Replaces the tasks of each service in a rolling update, after the service's dependencies are ready again. Services that depend on it with restart: true are restarted too. Stopped services are started, and finished jobs do not run again. Changes to the Compose files are not applied.",
  'stack rm':
    "Removes the services, networks, secrets and configs of the stacks, without asking for confirmation. Their revisions are removed too. Named volumes are kept. --volumes DELETES THE DATA in the stack's own volumes and their copies after a confirmation, and keeps external volumes, volumes that other services use, directories and backups.",
  'stack rollback':
    'Restores the services, images, networks, secrets and configs of a stored revision, and removes the services that it does not have. The default is the last earlier revision that did not fail, or the current one if its services have since been changed by hand. Backups and copies continue, and the data in volumes is not restored.',
  'stack run': `${oneOff} The settings come from the Compose files, so the service may be in a profile or not deployed yet. Missing or stopped dependencies are started. In a terminal, -it is the default.`,
  'stack start':
    'Restores the services that "agent stack stop" has stopped, with their earlier numbers of replicas. The stopped dependencies of the named services are started too.',
  'stack stop':
    'Stops each service after the services that depend on it, and suspends scheduled jobs. The containers are removed WITH THEIR LOGS and any files outside of named volumes. "agent stack start", a deployment or a rollback starts the services again.',
  status:
    'Lists the current problems of the cluster with their causes and suggested fixes. Exits with status 0 only if all nodes, apart from drained ones, are reachable and all services run as specified. A problem or a change in progress gives status 1, so you can use the command in scripts and health checks. To receive problems as alerts, see "agent secret --help".',
  restart:
    'Open connections stay open, because another process serves ports, domains and DNS. Overlay traffic between nodes waits until the agent is back. The agent runs the executable that is installed now, with the same flags. A manager with autolock stays unlocked. The command returns when the agent is back. To restart the tasks of a service, use "agent service update --force SERVICE".',
  start:
    'Starts the system service, or else starts the agent in the background with the flags that it had before. On a new machine, use "agent init" or "agent join" instead.',
  stop: 'The node stays a member of the cluster, and other nodes take over its tasks where they can. The agent starts again at the next boot, or with "agent start". To stop only a stack or some of its services, use "agent stack stop". On a terminal in the directory of a Compose project, this command asks for confirmation.',
  'swarm ca': ca,
  'swarm import':
    'Copies the services, networks, configs, secrets and node labels of a Docker Swarm that runs on the same machines. Without arguments, all stacks and services are copied. The command checks everything first, and never changes the Swarm. It prints the commands that complete the move. You can run it again after an interruption.',
  'swarm init': `${init} Unlike "agent init", this command requires a running agent.`,
  'swarm join': `${join} Unlike "agent join", this command requires a running agent.`,
  'swarm join-token': token,
  'swarm leave': leave,
  'swarm unlock': unlock,
  'token create':
    'The token is shown only once, because the cluster stores only its hash. Keep it secret, because anyone who has it can add a node. "agent ca --rotate" revokes all named tokens.',
  'token manager': token,
  'token worker': token,
  ui: 'Serves the web UI until you press Ctrl-C. Run this command on a manager, or on your own computer with --host ssh://USER@MANAGER.',
  uninstall:
    "Leaves the cluster, and deletes the system service, the agent's containers and its state directory. On the last manager, this DELETES ALL SERVICES, SECRETS AND CONFIGS. Named volumes are kept unless you pass --remove-volumes.",
  unlock,
  upgrade:
    'Installs a new executable on the workers in growing batches, and then on one manager at a time. Run this command on a manager, with one executable or .deb package for each platform. Containers keep running. A node whose new agent fails returns to its old executable, and the upgrade pauses. Nodes that are down or join later are upgraded when they connect. Without a file, the command shows the progress.',
  'volume accept':
    'Starts the tasks with the files that are now in the place of a volume, for example after you have moved them with rsync. If there are none, the tasks start WITHOUT THE EXISTING DATA. Earlier copies are set aside, and the last earlier backup is kept. "agent status" lists the other choices.',
  'volume backup':
    "Stores a snapshot in a restic repository, together with snapshots of the task's other volumes. The containers are paused briefly, so that all files are from the same moment.",
  'volume discard':
    'DELETES THE FILES of a volume or directory that Skep has set aside, without asking for confirmation.',
  'volume forget':
    'DELETES BACKUPS from the target, without asking for confirmation. "agent volume backups" lists their IDs and origins. Another origin may belong to another cluster that still needs its backups.',
  'volume mv':
    'Copies a volume or a pinned directory while its tasks run, stops the tasks briefly, and starts them on NODE. Volumes that the same tasks use move too. The move continues after Ctrl-C; repeat the command to see its progress. Use --force only if the old node is lost.',
  'volume prune':
    'DELETES THE DATA in unused anonymous volumes on all nodes. With --all, it also deletes unused named volumes, such as those of a removed stack.',
  'volume restore':
    'Restores the latest backup, or the backup with the given ID. The tasks that write to the volume are stopped only after the backup has been downloaded and checked. The previous files are kept in a new volume, VOLUME_before-DATE, and --undo puts them back. The command ends when the reachable copies have the restored data. If the node of the volume is lost, choose another node with --node.',
  'volume rm':
    'DELETES THE DATA in the volumes, on all nodes unless you pass --node. With --force, the cluster also gives up a volume on an unreachable node, and a task that was waiting for that volume starts with a new, empty one. The path of a pinned directory releases its tasks and deletes its copies, but keeps the directory.',
}

/** Returns the paragraph for a command such as "agent service rm", or '' if it has none. */
export function descriptionOf(path: string): string {
  const name = path.slice(path.indexOf(' ') + 1)
  return Object.hasOwn(descriptions, name) ? (descriptions[name] ?? '') : ''
}
