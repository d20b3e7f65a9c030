terraform {
  required_providers {
    aws = { source = "registry.terraform.io/hashicorp/aws" }
  }
}

provider "aws" {
  skip_credentials_validation = true
  skip_metadata_api_check     = true
  skip_requesting_account_id  = true
}

variable "changed" {
  default = false
}

resource "aws_dynamodb_table" "orders" {
  name             = "orders"
  billing_mode     = "PROVISIONED"
  read_capacity    = var.changed ? 20 : 10
  write_capacity   = 5
  hash_key         = "customer"
  range_key        = "id"
  stream_enabled   = true
  stream_view_type = "NEW_AND_OLD_IMAGES"
  tags             = var.changed ? { team = "sales", stage = "production" } : { team = "shop", old = "yes" }

  dynamic "attribute" {
    for_each = merge({ customer = "S", id = "N", placed = "N", state = "S" }, var.changed ? { product = "S" } : {})
    content {
      name = attribute.key
      type = attribute.value
    }
  }

  local_secondary_index {
    name            = "by-time"
    range_key       = "placed"
    projection_type = "KEYS_ONLY"
  }

  dynamic "global_secondary_index" {
    for_each = var.changed ? ["state", "product"] : ["state"]
    content {
      name               = "by-${global_secondary_index.value}"
      projection_type    = "INCLUDE"
      non_key_attributes = ["total"]
      read_capacity      = 5
      write_capacity     = 5
      key_schema {
        attribute_name = global_secondary_index.value
        key_type       = "HASH"
      }
    }
  }

  ttl {
    attribute_name = "expires"
    enabled        = true
  }
}

resource "aws_dynamodb_table_item" "first" {
  table_name = aws_dynamodb_table.orders.name
  hash_key   = "customer"
  range_key  = "id"
  item = jsonencode({
    customer = { S = "alice" }
    id       = { N = "1" }
    product  = { S = var.changed ? "tea" : "coffee" }
  })
}
