provider "azurerm" {
  features {}
}

variable "nodes" {}

locals {
  providers = "/subscriptions/00000000-0000-0000-0000-000000000000/resourceGroups/lab/providers"
  identity  = "${local.providers}/Microsoft.ManagedIdentity/userAssignedIdentities/nodes"
}

resource "azurerm_batch_pool" "farm" {
  name                = "farm"
  resource_group_name = "lab"
  account_name        = "lote"
  vm_size             = "Standard_A1_v2"
  node_agent_sku_id   = "batch.node.ubuntu 22.04"

  fixed_scale {
    target_dedicated_nodes = var.nodes
  }

  storage_image_reference {
    id = "${local.providers}/Microsoft.Compute/images/ubuntu"
  }

  identity {
    type         = "UserAssigned"
    identity_ids = [local.identity]
  }

  container_configuration {
    type = "DockerCompatible"
    container_registries {
      registry_server           = "registry.example"
      user_assigned_identity_id = local.identity
    }
  }
}
