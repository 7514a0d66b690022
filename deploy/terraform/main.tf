# Installs the chart with the values of staging/ or production/. Use one state per stage. After each apply, run
# add-nodes, roll-nodes and `arqon apply` as docs/operating/environments.md describes.

terraform {
  required_version = ">= 1.9"

  required_providers {
    helm = {
      source  = "hashicorp/helm"
      version = "~> 3.1"
    }
  }
}

# KUBE_CONFIG_PATH selects the Kubernetes cluster.
provider "helm" {}

module "environment" {
  source = "./modules/environment"

  stage            = var.stage
  node_count       = var.node_count
  image_repository = var.image_repository
  image_digest     = var.image_digest
  quotas           = var.quotas
}

locals {
  directory   = "${path.module}/../../${var.stage}"
  value_files = concat(sort(fileset(local.directory, "operators/*.{yaml,yml}")), ["values.yaml"])
  versions = flatten([
    for name in local.value_files : [
      for key, operator in try(yamldecode(file("${local.directory}/${name}")).operators, {}) :
      "${try(operator.type, key)}@${operator.version}" if can(operator.version)
    ]
  ])
  unapproved = [
    for version in local.versions : version
    if try(yamldecode(file("${local.directory}/bus/operators/${version}.yaml")).spec.stage, "") != "production"
  ]
}

resource "helm_release" "arqonbus" {
  name      = "arqonbus"
  namespace = "arqonbus-${var.stage}"
  chart     = "${path.module}/../helm"
  values    = concat([for name in local.value_files : file("${local.directory}/${name}")], [module.environment.helm_values])
  # New nodes are not ready until they are added, nor operators until their topics exist.
  wait = false

  lifecycle {
    # Its pods would replace the approved ones and get no jobs.
    precondition {
      condition     = var.stage != "production" || length(local.unapproved) == 0
      error_message = "Not approved for production: ${join(", ", local.unapproved)}. Run deploy/scripts/promote."
    }
  }
}

output "quota_manifests" {
  description = "One manifest for `arqon apply` per tenant, as YAML."
  value       = module.environment.quota_manifests
}
