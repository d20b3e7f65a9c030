terraform {
  required_providers {
    aws = { source = "registry.terraform.io/hashicorp/aws" }
  }
}

provider "aws" {
  s3_use_path_style           = true
  skip_credentials_validation = true
  skip_metadata_api_check     = true
  skip_requesting_account_id  = true
}

variable "changed" {
  default = false
}

resource "aws_sqs_queue" "uploads" {
  name = "uploads"
}

resource "aws_s3_bucket" "records" {
  bucket              = "records"
  object_lock_enabled = true
  force_destroy       = true
}

resource "aws_s3_bucket_object_lock_configuration" "records" {
  bucket = aws_s3_bucket.records.id
  rule {
    default_retention {
      mode = "GOVERNANCE"
      days = var.changed ? 30 : 7
    }
  }
}

resource "aws_s3_bucket_notification" "records" {
  bucket = aws_s3_bucket.records.id
  queue {
    queue_arn     = aws_sqs_queue.uploads.arn
    events        = var.changed ? ["s3:ObjectCreated:*", "s3:ObjectRemoved:*"] : ["s3:ObjectCreated:*"]
    filter_prefix = "in/"
    filter_suffix = var.changed ? ".csv" : null
  }
}

resource "aws_s3_object" "first" {
  bucket                        = aws_s3_bucket.records.id
  key                           = "in/first"
  content                       = "text"
  object_lock_mode              = "GOVERNANCE"
  object_lock_retain_until_date = var.changed ? "2101-01-01T00:00:00Z" : "2100-01-01T00:00:00Z"
  object_lock_legal_hold_status = var.changed ? "ON" : "OFF"
  force_destroy                 = true
  depends_on                    = [aws_s3_bucket_notification.records]
}
